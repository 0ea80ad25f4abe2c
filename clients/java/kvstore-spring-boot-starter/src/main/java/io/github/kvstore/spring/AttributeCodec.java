package io.github.kvstore.spring;

import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.ObjectInputFilter;
import java.io.ObjectOutputStream;
import java.util.Base64;
import java.util.Collection;
import java.util.List;
import java.util.Set;
import org.springframework.core.ConfigurableObjectInputStream;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.util.Assert;

/**
 * Encodes session attributes with Java serialization and an allowlist of classes. The Servlet API
 * and Spring Security make attributes {@code Serializable}, but most of their classes have no JSON
 * mapping.
 */
final class AttributeCodec {
  private static final int MAX_DEPTH = 100;

  /** JDK packages that are trusted without subpackages, which excludes reflection and proxies. */
  private static final Set<String> JDK_PACKAGES =
      Set.of(
          "java.lang",
          "java.math",
          "java.time",
          "java.util",
          "java.util.concurrent",
          "java.util.concurrent.atomic",
          "java.util.concurrent.locks");

  private static final List<String> FRAMEWORK_TYPES =
      List.of(
          "java.net.URI",
          "java.net.URL",
          "java.sql.Date",
          "java.sql.Timestamp",
          "sun.util.calendar.ZoneInfo",
          "org.springframework.security",
          // The claims of an OpenID Connect token.
          "com.nimbusds.jose.shaded.gson.internal.LinkedTreeMap",
          "com.nimbusds.oauth2.sdk.util.OrderedJSONObject",
          "net.minidev.json.JSONArray",
          "net.minidev.json.JSONObject",
          // Flash attributes.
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
    var bytes = new ByteArrayOutputStream();
    try {
      try (var out = new ObjectOutputStream(bytes)) {
        out.writeObject(value);
      }
      String text = Base64.getEncoder().encodeToString(bytes.toByteArray());
      // Fail this request, because an unreadable attribute would end the session at the next one.
      decode(text);
      return text;
    } catch (IOException | ClassNotFoundException e) {
      throw new IllegalArgumentException(
          "cannot store session attribute "
              + name
              + ": "
              + NestedExceptionUtils.getMostSpecificCause(e),
          e);
    }
  }

  Object decode(String text) throws IOException, ClassNotFoundException {
    byte[] bytes = Base64.getDecoder().decode(text);
    try (var in = new ConfigurableObjectInputStream(new ByteArrayInputStream(bytes), loader)) {
      // Keep the JVM-wide filter, which a stream's own filter would replace.
      ObjectInputFilter global = in.getObjectInputFilter();
      in.setObjectInputFilter(
          info -> {
            check(info, bytes.length);
            return global == null ? ObjectInputFilter.Status.ALLOWED : global.checkInput(info);
          });
      return in.readObject();
    }
  }

  private void check(ObjectInputFilter.FilterInfo info, int size) {
    Assert.isTrue(
        info.depth() <= MAX_DEPTH, "objects are nested more than " + MAX_DEPTH + " levels deep");
    // An element takes at least a byte, and a hash table has at most eight slots per element.
    Assert.isTrue(info.arrayLength() <= 8L * size, "an array is longer than its data");
    Class<?> type = info.serialClass();
    if (type != null && !JDK_PACKAGES.contains(type.getPackageName())) {
      trusted.check(type);
    }
  }
}
