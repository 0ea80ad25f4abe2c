package io.github.kvstore.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.fasterxml.jackson.annotation.JsonIgnore;
import com.fasterxml.jackson.annotation.JsonProperty;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.io.Serializable;
import java.math.BigDecimal;
import java.net.URI;
import java.net.URL;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.sql.Timestamp;
import java.time.Month;
import java.time.OffsetDateTime;
import java.time.ZonedDateTime;
import java.util.ArrayList;
import java.util.Calendar;
import java.util.Collections;
import java.util.Date;
import java.util.EnumMap;
import java.util.EnumSet;
import java.util.HashSet;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.OptionalInt;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.atomic.AtomicReference;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.springframework.core.serializer.support.SerializationDelegate;
import org.springframework.data.domain.PageImpl;
import org.springframework.data.domain.PageRequest;
import org.springframework.data.domain.SliceImpl;
import org.springframework.data.domain.Sort;
import org.springframework.security.core.userdetails.User;
import org.springframework.util.LinkedCaseInsensitiveMap;

/** A hit equals the miss, or the value is rejected. */
class CacheValuesTest {
  static class Account {
    @JsonProperty(access = JsonProperty.Access.READ_ONLY)
    Long id;

    @JsonIgnore boolean locked;
    transient int logins;
    final List<String> roles = new ArrayList<>();
    final Set<Object> children = new HashSet<>();
    Account deputy;

    @Override
    public boolean equals(Object other) {
      return other instanceof Account account && Objects.equals(id, account.id);
    }

    @Override
    public int hashCode() {
      return Objects.hashCode(id);
    }
  }

  static class Visitor implements Serializable {
    private static final long serialVersionUID = 1;

    boolean locked;
    transient int logins;
  }

  static class Unit {
    static final Unit METRE = new Unit();
  }

  static class Season {
    final Month start = Month.MAY;
    final int hash = start.hashCode();

    @Override
    public boolean equals(Object other) {
      return other instanceof Season season && hash == season.hash;
    }

    @Override
    public int hashCode() {
      return hash;
    }
  }

  static class Admin extends Account {}

  static class Tag {
    final int number;

    Tag(int number) {
      this.number = number;
    }
  }

  static class Tags extends ArrayList<Tag> {
    String title;
  }

  record Child(Account parent) {}

  record Box(Object value) {}

  record Download(URL source, Path target) {}

  record Gross(int price) {
    Gross {
      price *= 2;
    }
  }

  static final class JavaSerializer implements KvCacheSerializer {
    private final SerializationDelegate delegate = new SerializationDelegate(LOADER);

    @Override
    public byte[] serialize(Object value) throws IOException {
      return delegate.serializeToByteArray(value);
    }

    @Override
    public Object deserialize(byte[] bytes) throws IOException {
      return delegate.deserializeFromByteArray(bytes);
    }
  }

  private static final ClassLoader LOADER = CacheValuesTest.class.getClassLoader();
  private final CacheCodec codec =
      new CacheCodec(List.of(CacheValuesTest.class.getName()), LOADER, null);

  @SuppressWarnings("unchecked")
  private <T> T hit(T miss) throws IOException {
    Object hit = codec.decode(codec.encode(miss));
    assertThat(hit).hasSameClassAs(miss);
    return (T) hit;
  }

  @Test
  void keepsFieldsThatAnHttpMapperDrops() throws IOException {
    var miss = new Account();
    miss.id = 7L;
    miss.locked = true;
    miss.logins = 3;
    miss.roles.add("USER");
    miss.deputy = new Admin();

    assertThat(hit(miss)).usingRecursiveComparison().withStrictTypeChecking().isEqualTo(miss);
  }

  @Test
  @SuppressWarnings("JavaUtilDate")
  void keepsLibraryValues() throws IOException {
    for (Object miss :
        List.of(
            OffsetDateTime.parse("2026-03-01T00:30+09:00"),
            ZonedDateTime.parse("2026-10-25T02:30+01:00[Europe/Paris]"),
            new Box(Map.of("price", new BigDecimal("0.12345678901234567890"), "count", 1L)),
            List.of(
                Double.NaN,
                -0.0,
                1f,
                new Date(1),
                Timestamp.valueOf("2026-01-01 00:00:00.123456789")),
            List.of(Locale.GERMANY, Month.MAY, OptionalInt.of(1), Calendar.getInstance()),
            List.of(Set.of(), Set.of(1), Set.of(1, 2, 3), Map.of(), Collections.emptyList()),
            Stream.of(1, null).toList(),
            List.of(1, 2, 3).subList(1, 2),
            new Download(URI.create("file:/a").toURL(), Path.of("b")),
            EnumSet.noneOf(Month.class),
            new EnumMap<>(Map.of(Month.MAY, 1)),
            Collections.unmodifiableMap(Map.of(1, 2, 3, 4)),
            Collections.unmodifiableSet(EnumSet.of(Month.MAY)),
            new ObjectMapper().readTree("{\"a\":[1,true,null,1.5]}"),
            User.withUsername("ada").password("x").roles("A", "B").build(),
            new PageImpl<>(List.of(new Box(1)), PageRequest.of(2, 1, Sort.by("a").descending()), 9),
            new PageImpl<>(List.of()),
            new SliceImpl<>(List.of(1), PageRequest.of(0, 1), true))) {
      assertThat(hit(miss)).isEqualTo(miss);
    }
  }

  @Test
  void mapsKeepTheirLookupRules() throws IOException {
    for (Map<String, Object> row :
        List.<Map<String, Object>>of(
            new LinkedCaseInsensitiveMap<>(), new TreeMap<>(String.CASE_INSENSITIVE_ORDER))) {
      row.put("NAME", "Ada");
      assertThat(hit(row).get("name")).isEqualTo("Ada");
      assertThat(hit(Collections.unmodifiableMap(row)).get("name")).isEqualTo("Ada");
    }
  }

  @Test
  void keepsCyclesAndClassesWithoutEquals() throws IOException {
    var parent = new Account();
    parent.id = 1L;
    parent.children.add(new Child(parent));
    Account copy = hit(parent);
    assertThat(((Child) copy.children.iterator().next()).parent()).isSameAs(copy);
    assertThat(hit(parent.children).contains(new Child(parent))).isTrue();

    var friend = new Account();
    friend.id = 2L;
    friend.children.add(parent);
    parent.children.add(friend);
    List<Account> friends = hit(List.of(parent, friend));
    assertThat(friends.get(0).children.contains(friend)).isTrue();
    assertThat(friends.get(1).children).singleElement().isSameAs(friends.get(0));

    var tags = new Tags();
    tags.title = "all";
    IntStream.range(0, 5000).mapToObj(Tag::new).forEach(tags::add);
    assertThat(hit(tags).title).isEqualTo("all");
    assertThat(hit(new HashSet<>(tags))).hasSize(5000);
  }

  @Test
  void rejectsValuesThatWouldChange() {
    assertThatThrownBy(() -> codec.encode(new Gross(1))).hasMessage("value.price would change");
    assertThatThrownBy(() -> codec.encode(new Box((Runnable) () -> {})))
        .hasMessageContainingAll("field value", "not accessible");

    assertThatThrownBy(() -> codec.encode(new Box(Unit.METRE)))
        .hasMessageContaining("is a constant");
    assertThatThrownBy(() -> codec.encode(new Season())).hasMessageContaining("only in this JVM");
    assertThatThrownBy(() -> codec.encode(new IdentityHashMap<>()))
        .hasMessageContaining("by identity");

    var visitor = new Visitor();
    visitor.logins = 1;
    for (CacheCodec format :
        List.of(codec, new CacheCodec(List.of(), LOADER, new JavaSerializer()))) {
      for (Object holder :
          List.of(new HashSet<>(Set.of(visitor)), new AtomicReference<>(visitor))) {
        assertThatThrownBy(() -> format.encode(holder))
            .hasMessage("value[].logins would change (the field is transient)");
      }
    }
  }

  @Test
  void trustsDeclaredFieldTypesButNotTheirSubclasses() throws IOException {
    var strict = new CacheCodec(List.of(Child.class.getName()), LOADER, null);

    assertThat(strict.decode(codec.encode(new Child(new Account())))).isInstanceOf(Child.class);
    assertThatThrownBy(() -> strict.decode(codec.encode(new Child(new Admin()))))
        .hasMessageContaining("not trusted");
  }

  @Test
  void rejectsEntriesOfAClassWithOtherFields() throws IOException {
    for (Object value : List.of(new Account(), new Visitor())) {
      var json = new ObjectMapper();
      byte[] stream =
          CacheCodec.inflate(json.readTree(codec.encode(value)).get("java").binaryValue());
      String renamed = new String(stream, StandardCharsets.ISO_8859_1).replace("locked", "banned");
      String older =
          json.writeValueAsString(
              Map.of("java", CacheCodec.deflate(renamed.getBytes(StandardCharsets.ISO_8859_1))));

      assertThatThrownBy(() -> codec.decode(older)).hasMessageContaining("have changed");
    }
  }

  @Test
  void boundsTheWorkForHugeValues() {
    Object doubling =
        Stream.<Object>iterate(1, part -> List.of(part, part)).skip(60).findFirst().orElseThrow();

    assertThatThrownBy(() -> codec.encode(doubling)).hasMessageContaining("steps");
    assertThatThrownBy(() -> codec.encode(Collections.nCopies(Integer.MAX_VALUE, 1)))
        .isInstanceOf(IOException.class);
    assertThatThrownBy(() -> codec.encode(new Box("x".repeat(9 << 20))))
        .hasMessageContaining("larger than");
    assertThatThrownBy(() -> CacheCodec.inflate(CacheCodec.deflate(new byte[9 << 20])))
        .hasMessageContaining("larger than");
  }
}
