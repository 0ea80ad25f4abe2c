package io.github.kvstore.spring;

import jakarta.servlet.http.HttpSession;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.springframework.util.ClassUtils;
import org.springframework.web.context.request.RequestContextHolder;
import org.springframework.web.context.request.ServletRequestAttributes;

/**
 * Names the sessions that a search finds. Their ids are credentials, of which only hashes are
 * stored. An alias identifies a session to the repository on any instance, but is not a valid
 * cookie.
 */
final class SessionAliases {
  private static final Pattern ALIAS = Pattern.compile("alias-([0-9a-f]{64})-[0-9a-f]{16}");
  private static final boolean SERVLET =
      isPresent("jakarta.servlet.http.HttpSession")
          && isPresent("org.springframework.web.context.request.RequestContextHolder");

  private SessionAliases() {}

  /** Includes the creation time, so that a listing of keys does not reveal aliases. */
  static String alias(String hash, String created) {
    return "alias-" + hash + "-" + Keys.sha256(hash + created).substring(0, 16);
  }

  static boolean isAlias(String id) {
    return ALIAS.matcher(id).matches();
  }

  /** Returns the hash in the key of the session that has this id or alias. */
  static String hash(String id) {
    Matcher alias = ALIAS.matcher(id);
    return alias.matches() ? alias.group(1) : Keys.sha256(id);
  }

  /** Returns the id of the current request's session, or null. */
  static String currentId() {
    if (SERVLET
        && RequestContextHolder.getRequestAttributes()
            instanceof ServletRequestAttributes current) {
      HttpSession session = current.getRequest().getSession(false);
      return session == null ? null : session.getId();
    }
    return null;
  }

  private static boolean isPresent(String name) {
    return ClassUtils.isPresent(name, SessionAliases.class.getClassLoader());
  }
}
