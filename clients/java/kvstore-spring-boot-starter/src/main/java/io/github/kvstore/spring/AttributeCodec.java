package io.github.kvstore.spring;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InvalidObjectException;
import java.io.ObjectStreamException;
import java.util.Base64;
import java.util.Collection;
import java.util.List;
import java.util.function.Predicate;
import org.springframework.core.NestedExceptionUtils;

/**
 * Encodes session attributes with Java serialization and an allowlist of classes. The Servlet API
 * and Spring Security make attributes {@code Serializable}, but most of their classes have no JSON
 * mapping.
 */
final class AttributeCodec {
  private static final int MAX_DEPTH = 100;

  private static final List<String> FRAMEWORK_TYPES =
      List.of(
          "java.net.URL",
          "org.springframework.security",
          // The claims of an OpenID Connect token.
          "com.nimbusds.jose.shaded.gson.internal.LinkedTreeMap",
          "com.nimbusds.oauth2.sdk.util.OrderedJSONObject",
          "net.minidev.json.JSONArray",
          "net.minidev.json.JSONObject",
          // The principals and credentials of X.509 and LDAP logins.
          "java.security.cert.Certificate",
          "javax.naming.ldap.LdapName",
          "javax.security.auth.x500.X500Principal",
          "sun.security.x509.X509CertImpl",
          // The destruction callbacks of session-scoped beans, and the session mutex.
          "org.springframework.beans.factory.annotation.InitDestroyAnnotationBeanPostProcessor",
          "org.springframework.beans.factory.support.DisposableBeanAdapter",
          "org.springframework.context.annotation.CommonAnnotationBeanPostProcessor",
          "org.springframework.web.context.request.DestructionCallbackBindingListener",
          "org.springframework.web.util.HttpSessionMutexListener",
          // Flash attributes.
          "org.springframework.data.domain",
          "org.springframework.http",
          "org.springframework.ui",
          "org.springframework.util.MimeType",
          "org.springframework.context.support.DefaultMessageSourceResolvable",
          "org.springframework.util.LinkedCaseInsensitiveMap",
          "org.springframework.util.LinkedMultiValueMap",
          "org.springframework.util.MultiValueMapAdapter",
          "org.springframework.validation",
          "org.springframework.web.servlet.FlashMap");

  private final TrustedClasses trusted;
  private final ClassLoader loader;

  AttributeCodec(Collection<String> trustedPackages, ClassLoader loader) {
    this.trusted = new TrustedClasses(FRAMEWORK_TYPES, trustedPackages);
    this.loader = loader;
  }

  String encode(String name, Object value) {
    try {
      try {
        return write(value, cause -> !trusted.contains(cause.getClass()));
      } catch (ObjectStreamException e) {
        // Even a trusted cause can have a field that cannot be stored.
        return write(value, cause -> true);
      }
    } catch (IOException | ClassNotFoundException | IllegalArgumentException e) {
      throw new IllegalArgumentException(
          "cannot store session attribute "
              + name
              + ": "
              + NestedExceptionUtils.getMostSpecificCause(e),
          e);
    }
  }

  Object decode(String text) throws IOException, ClassNotFoundException {
    return decode(text, new DeserializationBudget());
  }

  Object decode(String text, DeserializationBudget budget)
      throws IOException, ClassNotFoundException {
    byte[] bytes = Base64.getDecoder().decode(text);
    try (var in = new FilteredInputStream(bytes, loader, trusted, budget, MAX_DEPTH, 0)) {
      return in.readObject();
    } catch (StackOverflowError e) {
      // Back references can build cycles and chains that the depth limit does not see.
      throw new InvalidObjectException("objects are cyclic or nested too deeply to hash");
    }
  }

  private String write(Object value, Predicate<Throwable> replaceCause)
      throws IOException, ClassNotFoundException {
    var bytes = new ByteArrayOutputStream();
    try (var out = new AttributeOutputStream(bytes, replaceCause)) {
      out.writeObject(value);
    }
    String text = Base64.getEncoder().encodeToString(bytes.toByteArray());

    // Fail this request, because an unreadable attribute would end the session at the next one.
    decode(text);
    return text;
  }
}
