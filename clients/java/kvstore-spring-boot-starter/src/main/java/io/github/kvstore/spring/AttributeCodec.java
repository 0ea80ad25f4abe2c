package io.github.kvstore.spring;

import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InvalidObjectException;
import java.io.ObjectInputFilter;
import java.io.ObjectStreamException;
import java.net.URL;
import java.util.Base64;
import java.util.Collection;
import java.util.List;
import java.util.Set;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Predicate;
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
          "java.time.chrono",
          "java.time.temporal",
          "java.time.zone",
          "java.util",
          "java.util.concurrent",
          "java.util.concurrent.atomic",
          "java.util.concurrent.locks");

  private static final List<String> FRAMEWORK_TYPES =
      List.of(
          "java.net.URI",
          "java.net.URL",
          "java.sql.Date",
          "java.sql.Time",
          "java.sql.Timestamp",
          "sun.util.calendar.ZoneInfo",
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
        return write(value, cause -> !isTrusted(cause.getClass()));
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
    try (var in = new Input(Base64.getDecoder().decode(text), budget)) {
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

  private boolean isTrusted(Class<?> type) {
    // These have no deserialization code. An array's elements are checked individually.
    if (type.isArray() || type.isInterface() || Enum.class.isAssignableFrom(type)) {
      return true;
    }

    String name = type.getName();
    boolean standardException =
        Throwable.class.isAssignableFrom(type)
            && (name.startsWith("java.") || name.startsWith("org.springframework."));
    return standardException
        || JDK_PACKAGES.contains(type.getPackageName())
        || trusted.contains(type);
  }

  /** Checks each class before it is instantiated, and each object before it can be hashed. */
  private final class Input extends ConfigurableObjectInputStream {
    private final AtomicBoolean reading = new AtomicBoolean(true);
    private final DeserializationBudget budget;
    private long arraySlots;

    Input(byte[] bytes, DeserializationBudget budget) throws IOException {
      super(new ByteArrayInputStream(bytes), loader);
      this.budget = budget;
      // An element takes at least a byte, and a hash table has at most eight slots per element.
      this.arraySlots = 8L * bytes.length;
      enableResolveObject(true);

      // Keep the JVM-wide filter, which a stream's own filter would replace.
      ObjectInputFilter global = getObjectInputFilter();
      setObjectInputFilter(
          info -> {
            check(info);
            return global == null ? ObjectInputFilter.Status.ALLOWED : global.checkInput(info);
          });
    }

    @Override
    protected Object resolveObject(Object value) throws IOException {
      budget.charge(value);
      return value instanceof URL url ? OfflineUrlHandler.copy(url, reading) : value;
    }

    @Override
    public void close() throws IOException {
      reading.set(false);
      super.close();
    }

    private void check(ObjectInputFilter.FilterInfo info) {
      budget.checkDeadline();
      Assert.isTrue(
          info.depth() <= MAX_DEPTH, "objects are nested more than " + MAX_DEPTH + " levels deep");

      arraySlots -= Math.max(0, info.arrayLength());
      Assert.isTrue(arraySlots >= 0, "an array is longer than its data");

      Class<?> type = info.serialClass();
      if (type != null && !isTrusted(type)) {
        trusted.check(type);
      }
    }
  }
}
