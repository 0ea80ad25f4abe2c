package io.github.kvstore.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.ObjectOutputStream;
import java.io.Serializable;
import java.net.ConnectException;
import java.net.URI;
import java.nio.file.AccessMode;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Base64;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.UnaryOperator;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import org.springframework.dao.DataAccessResourceFailureException;
import org.springframework.data.domain.PageImpl;
import org.springframework.data.domain.PageRequest;
import org.springframework.data.domain.Sort;
import org.springframework.http.MediaType;
import org.springframework.security.authentication.InternalAuthenticationServiceException;
import org.springframework.security.authentication.UsernamePasswordAuthenticationToken;

class AttributeCodecTest {
  record Basket(List<Object> items) implements Serializable {
    Basket {
      items = List.copyOf(items);
    }
  }

  static class Category implements Serializable {
    final Set<Category> related = new HashSet<>();
  }

  static class DriverException extends SQLException {
    final Object connection = new Object();

    DriverException() {
      super("no connection", "08001", new ConnectException("refused"));
    }
  }

  private final ClassLoader loader = getClass().getClassLoader();
  private final AttributeCodec codec = new AttributeCodec(List.of(getClass().getName()), loader);

  /** Serializes without checks, in the format of release 0.3.0. */
  static String serialize(Object value) throws IOException {
    var bytes = new ByteArrayOutputStream();
    try (var out = new ObjectOutputStream(bytes)) {
      out.writeObject(value);
    }
    return Base64.getEncoder().encodeToString(bytes.toByteArray());
  }

  @Test
  void ordinaryValuesRoundTrip() throws Exception {
    for (Object value :
        List.of(
            new AccessMode[] {AccessMode.READ},
            Test.class,
            MediaType.valueOf("text/plain;charset=UTF-8"),
            new PageImpl<>(List.of(1), PageRequest.of(1, 1, Sort.by("name")), 5),
            List.of(new Basket(new ArrayList<>()), List.of(), new Basket(List.of(1))),
            IntStream.range(0, 20_000).mapToObj(i -> new HashMap<>(Map.of(i, "x"))).toList())) {
      assertThat(codec.decode(codec.encode("a", value))).isEqualTo(value);
    }
  }

  @Test
  void entitiesMayReferToEachOther() throws Exception {
    List<Category> all = IntStream.range(0, 20).mapToObj(i -> new Category()).toList();
    all.forEach(category -> category.related.addAll(all));

    var copy = (Category) codec.decode(codec.encode("a", all.get(0)));
    assertThat(copy.related).hasSize(20).contains(copy);
  }

  @Test
  void aFailedLoginIsStoredWhateverItsCause() throws Exception {
    var cause = new DataAccessResourceFailureException("down", new DriverException());
    var failure = new InternalAuthenticationServiceException("failed", cause);

    var strict = new AttributeCodec(List.of(), loader);
    var copy = (Throwable) strict.decode(strict.encode("a", failure));
    assertThat(copy).hasSameClassAs(failure).hasRootCauseInstanceOf(ConnectException.class);
    assertThat(copy.getCause()).hasSameClassAs(cause);
    assertThat(((SQLException) copy.getCause().getCause()).getSQLState()).isEqualTo("08001");

    // Here the driver's exception is trusted, but cannot be serialized.
    assertThat((Throwable) codec.decode(codec.encode("a", failure)))
        .hasMessage("failed")
        .hasStackTraceContaining("DriverException: no connection");
  }

  @Test
  void exponentialHashingIsRejected() throws Exception {
    for (UnaryOperator<Object> twice :
        List.<UnaryOperator<Object>>of(
            part -> List.of(part, part),
            part -> Map.of(1, part, 2, part),
            part -> new Basket(List.of(part, part)),
            part -> new UsernamePasswordAuthenticationToken(part, part))) {
      Object value = "leaf";
      for (int i = 0; i < 27; i++) {
        value = twice.apply(value);
      }

      String stored = serialize(unhashedSet(value));
      assertThatThrownBy(() -> codec.decode(stored)).hasMessageContaining("expand to more than");
    }
  }

  @Test
  void referencesToUnfinishedCollectionsCannotHideWork() throws Exception {
    Map<Integer, Object> outer = new HashMap<>();
    outer.put(1, new AtomicReference<>(List.of(outer, outer)));

    String stored = serialize(outer);
    assertThatThrownBy(() -> codec.decode(stored)).hasMessageContaining("contains itself");
  }

  @Test
  void hostsAreNotResolved() throws Exception {
    // These URLs are equal only after a lookup, which the hosts file would answer.
    String stored =
        serialize(
            unhashedSet(
                URI.create("http://localhost/").toURL(), URI.create("http://127.0.0.1/").toURL()));
    assertThat((Set<?>) codec.decode(stored)).hasSize(2);
  }

  @Test
  void urlsKeepTheirTextAndHashCode() throws Exception {
    Object url = URI.create("https://ada@127.0.0.1/a?b#c").toURL();
    assertThat(codec.decode(serialize(url))).hasToString(url.toString()).hasSameHashCodeAs(url);

    var copy = (Set<?>) codec.decode(serialize(new HashSet<>(List.of(url))));
    assertThat(copy.contains(url)).isTrue();
  }

  /** Returns a set that hashes the values only when it is deserialized. */
  private static Set<Object> unhashedSet(Object... values) {
    Set<Object> set = new HashSet<>();
    for (Object value : values) {
      List<Object> holder = new ArrayList<>(List.of(set.size()));
      set.add(holder);
      holder.set(0, value);
    }
    return set;
  }
}
