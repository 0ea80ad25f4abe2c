package io.github.kvstore.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.File;
import java.io.IOException;
import java.io.Serializable;
import java.math.BigDecimal;
import java.time.Instant;
import java.time.LocalDate;
import java.time.ZoneId;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Random;
import java.util.Set;
import java.util.TreeSet;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.springframework.cache.interceptor.SimpleKey;
import org.springframework.mock.web.MockHttpServletRequest;
import org.springframework.mock.web.MockHttpServletResponse;
import org.springframework.security.authentication.BadCredentialsException;
import org.springframework.security.authentication.UsernamePasswordAuthenticationToken;
import org.springframework.security.core.context.SecurityContextImpl;
import org.springframework.security.web.csrf.DefaultCsrfToken;
import org.springframework.security.web.savedrequest.HttpSessionRequestCache;
import org.springframework.util.LinkedMultiValueMap;
import org.springframework.web.servlet.FlashMap;

class CodecTest {
  record User(String name, LocalDate born) {}

  record Slice<T>(List<? extends T> items, Map<Long, T> byId) {}

  record Box<T>(T value) implements Serializable {}

  enum Color {
    RED {}
  }

  static class Base<A> {
    public A data;
  }

  static class Result<B> extends Base<List<B>> {}

  private static final User ADA = new User("Ada \"]😀", LocalDate.of(1815, 12, 10));
  private static final ClassLoader LOADER = CodecTest.class.getClassLoader();
  private static final List<String> TRUSTED = List.of(CodecTest.class.getName());
  private final CacheCodec codec = new CacheCodec(TRUSTED, LOADER, null);

  @Test
  void valuesKeepTheirTypes() throws Exception {
    for (Object value :
        Arrays.asList(
            null,
            "null",
            1,
            1L,
            'c',
            true,
            new BigDecimal("1.10"),
            Color.RED,
            UUID.randomUUID(),
            ZoneId.of("Europe/Paris"),
            ADA,
            List.of(),
            Arrays.asList(ADA, null, 2L),
            Collections.nCopies(3000, ADA),
            Map.of(7L, Set.of(ADA)),
            Optional.of(ADA),
            new LinkedMultiValueMap<>(Map.of("a", List.of(ADA))),
            new User[] {ADA},
            new byte[] {1},
            new Slice<>(List.of(ADA), Map.of(1L, ADA)),
            new Slice<>(List.of(), Map.of()),
            new Box<>(new Box<>(Map.of(1L, List.of(ADA)))))) {
      assertThat(codec.decode(codec.encode(value))).isEqualTo(value);
    }
    assertThat(codec.decode(codec.encode(new TreeSet<>(Set.of(1))))).isInstanceOf(TreeSet.class);
    var result = new Result<User>();
    result.data = List.of(ADA);
    assertThat(((Result<?>) codec.decode(codec.encode(result))).data).isEqualTo(result.data);
  }

  @Test
  void valuesThatCannotBeRestoredAreRejected() {
    assertThatThrownBy(() -> codec.encode(new ThreadLocal<>()))
        .hasMessageContaining("not accessible");
    List<Object> cycle = new ArrayList<>();
    cycle.add(cycle);
    assertThatThrownBy(() -> codec.encode(cycle)).hasMessageContaining("contains itself");
  }

  @Test
  void storedDataCannotNameUntrustedClasses() throws IOException {
    var lenient = new CacheCodec(List.of("java", CodecTest.class.getName()), LOADER, null);
    for (Object value :
        List.of(new File("a"), new File("a").toURI().toURL(), ADA, new Box<>(1), new Base<>())) {
      String entry = lenient.encode(List.of(value));
      assertThatThrownBy(() -> new CacheCodec(List.of(), LOADER, null).decode(entry))
          .hasMessageContaining("not trusted");
    }

    String stored = new AttributeCodec(TRUSTED, LOADER).encode("a", List.of(new Box<>(1)));
    var strict = new AttributeCodec(List.of(), LOADER);
    assertThatThrownBy(() -> strict.decode(stored)).rootCause().hasMessageContaining("not trusted");
    assertThatThrownBy(() -> strict.encode("a", new Box<>(1)))
        .hasMessageContaining("kvstore.trusted-packages");
  }

  @Test
  void frameworkAttributesAreTrusted() throws Exception {
    var attributes = new AttributeCodec(List.of(), LOADER);
    var user =
        org.springframework.security.core.userdetails.User.withUsername("ada")
            .password("x")
            .roles("USER")
            .build();
    var context =
        new SecurityContextImpl(
            UsernamePasswordAuthenticationToken.authenticated(user, null, user.getAuthorities()));
    assertThat(attributes.decode(attributes.encode("a", context))).isEqualTo(context);

    var request = new MockHttpServletRequest("GET", "/cart");
    new HttpSessionRequestCache().saveRequest(request, new MockHttpServletResponse());
    for (Object value :
        List.of(
            request.getSession().getAttribute("SPRING_SECURITY_SAVED_REQUEST"),
            new BadCredentialsException("wrong"),
            new DefaultCsrfToken("h", "p", "t"),
            new CopyOnWriteArrayList<>(List.of(new FlashMap())),
            new ConcurrentHashMap<>(Map.of(1, Instant.now())))) {
      assertThat(attributes.decode(attributes.encode("a", value))).hasSameClassAs(value);
    }
  }

  @Test
  void similarKeysDoNotCollide() {
    assertThat(
            Stream.of(
                    1,
                    1L,
                    "1",
                    "Integer(1)",
                    "",
                    "?",
                    "\ud800",
                    "%ud800",
                    SimpleKey.EMPTY,
                    new SimpleKey("a,b", "c"),
                    new SimpleKey("a", "b,c"),
                    new SimpleKey("a", null),
                    new SimpleKey("a", "null"),
                    List.of("a", "null"),
                    new Box<>(1),
                    new Box<>("1"),
                    "x".repeat(9000),
                    "x".repeat(9001))
                .map(CodecTest::cacheKey))
        .doesNotHaveDuplicates()
        .allMatch(key -> key.length() < 600);
    assertThat(cacheKey(new LinkedHashSet<>(List.of(2, 1))))
        .isEqualTo(cacheKey(new TreeSet<>(List.of(1, 2))));
    assertThatThrownBy(() -> cacheKey(new Object())).hasMessageContaining("cannot be a cache key");
  }

  @Test
  void randomValuesRoundTripAndHaveDistinctKeys() throws Exception {
    var random = new Random(1);
    Map<String, Object> seen = new HashMap<>();
    for (int i = 0; i < 2000; i++) {
      Object value = randomValue(random, 3);
      String text = codec.encode(value);
      assertThat(codec.decode(text)).isEqualTo(value);
      assertThat(seen.computeIfAbsent(cacheKey(value), key -> value)).isEqualTo(value);
      assertThatThrownBy(() -> codec.decode(text.substring(0, random.nextInt(text.length()))))
          .isInstanceOfAny(IOException.class, IllegalArgumentException.class);
    }
  }

  private static String cacheKey(Object key) {
    return Keys.shorten(KvCacheKeyConverter.standard().convert(key));
  }

  private static Object randomValue(Random random, int depth) {
    return switch (random.nextInt(depth == 0 ? 3 : 5)) {
      case 0 -> random.nextInt(2);
      case 1 -> random.nextLong(2);
      case 2 ->
          random
              .ints(random.nextInt(3), 0, 8)
              .mapToObj(i -> "1,()=%\"]".substring(i, i + 1))
              .collect(Collectors.joining());
      case 3 -> Map.of(randomValue(random, depth - 1), randomValue(random, depth - 1));
      default ->
          Stream.generate(() -> randomValue(random, depth - 1)).limit(random.nextInt(3)).toList();
    };
  }
}
