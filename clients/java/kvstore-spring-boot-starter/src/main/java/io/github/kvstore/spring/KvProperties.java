package io.github.kvstore.spring;

import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.List;
import java.util.Map;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.DefaultValue;
import org.springframework.boot.convert.DurationUnit;
import org.springframework.util.Assert;

/**
 * The {@code kvstore.*} properties.
 *
 * @param endpoints Addresses of the nodes' gRPC ports, as host:port, http://host:port or
 *     https://host:port. Defaults to port 9090 on 127.0.0.1.
 * @param timeout Deadline of a call, including its retries.
 * @param securityDir Directory with ca.crt, and a token or tls.crt and tls.key.
 * @param routing Whether to send calls directly to the nodes that hold a key.
 * @param healthKey Key that the health indicator reads. The key need not exist.
 * @param trustedPackages Packages or classes allowed in caches and sessions, in addition to the
 *     application's package.
 * @param cache Cache properties.
 * @param session HTTP session properties.
 */
@ConfigurationProperties("kvstore")
public record KvProperties(
    @DefaultValue List<String> endpoints,
    @DefaultValue("5s") @DurationUnit(ChronoUnit.SECONDS) Duration timeout,
    String securityDir,
    @DefaultValue("true") boolean routing,
    @DefaultValue("spring/health") String healthKey,
    @DefaultValue List<String> trustedPackages,
    @DefaultValue Cache cache,
    @DefaultValue Session session) {

  /**
   * The {@code kvstore.cache.*} properties.
   *
   * @param enabled Whether to configure a CacheManager when caching is enabled.
   * @param keyPrefix Prefix of the keys of all caches.
   * @param ttl Time after which an entry expires. With 0, entries do not expire.
   * @param caches Overrides for individual caches, by cache name.
   */
  public record Cache(
      @DefaultValue("true") boolean enabled,
      @DefaultValue("spring/cache/") String keyPrefix,
      @DefaultValue("10m") @DurationUnit(ChronoUnit.SECONDS) Duration ttl,
      @DefaultValue Map<String, NamedCache> caches) {
    public Cache {
      checkTtl(ttl);
      Assert.hasText(
          keyPrefix,
          "key-prefix must not be empty, because clearing a cache would delete unrelated keys");
    }
  }

  /**
   * The properties of one cache.
   *
   * @param ttl Time after which an entry expires. With 0, entries do not expire.
   */
  public record NamedCache(@DurationUnit(ChronoUnit.SECONDS) Duration ttl) {
    public NamedCache {
      checkTtl(ttl);
    }
  }

  /**
   * The {@code kvstore.session.*} properties.
   *
   * @param enabled Whether to store HTTP sessions in kvstore when Spring Session is present.
   * @param keyPrefix Prefix of the keys of all sessions.
   */
  public record Session(
      @DefaultValue("true") boolean enabled, @DefaultValue("spring/session/") String keyPrefix) {}

  private static void checkTtl(Duration ttl) {
    Assert.isTrue(
        !ttl.isNegative(), () -> "ttl is " + ttl + ", but must be positive, or 0 for no expiry");
  }
}
