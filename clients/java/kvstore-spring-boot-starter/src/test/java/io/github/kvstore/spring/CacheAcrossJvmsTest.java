package io.github.kvstore.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.google.common.collect.ImmutableList;
import com.google.common.collect.ImmutableListMultimap;
import com.google.common.collect.ImmutableMap;
import com.google.common.collect.ImmutableSet;
import java.io.IOException;
import java.io.ObjectInputStream;
import java.io.Serializable;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Month;
import java.util.AbstractSet;
import java.util.Arrays;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.springframework.data.redis.cache.RedisCacheConfiguration;
import org.springframework.data.redis.serializer.RedisSerializationContext.SerializationPair;
import org.springframework.data.redis.util.ByteUtils;

/**
 * Reads entries that another JVM wrote, and compares them with those of Spring Data Redis's cache.
 */
class CacheAcrossJvmsTest {
  static final class Status implements Serializable {
    static final Status LOCKED = new Status();

    private Object readResolve() {
      return LOCKED;
    }
  }

  static final class Season implements Serializable {
    final Month start = Month.MAY;
    transient int hash = start.hashCode();

    private void readObject(ObjectInputStream in) throws IOException, ClassNotFoundException {
      in.defaultReadObject();
      hash = start.hashCode();
    }

    @Override
    public boolean equals(Object other) {
      return other instanceof Season season && hash == season.hash;
    }

    @Override
    public int hashCode() {
      return hash;
    }
  }

  /** Has no serialization contract that could rebuild its index. */
  static final class IndexedSet extends AbstractSet<Month> {
    final Map<Integer, Month> index = Map.of(Month.MAY.hashCode(), Month.MAY);

    @Override
    public boolean contains(Object key) {
      return index.containsKey(key.hashCode());
    }

    @Override
    public Iterator<Month> iterator() {
      return index.values().iterator();
    }

    @Override
    public int size() {
      return index.size();
    }
  }

  static final class Bean {
    Object part;
  }

  record Holder(Optional<Bean> bean) {}

  private static final CacheCodec CODEC =
      new CacheCodec(
          List.of(CacheAcrossJvmsTest.class.getName(), "com.google.common.collect"),
          CacheAcrossJvmsTest.class.getClassLoader(),
          null);
  private static final SerializationPair<Object> REDIS =
      RedisCacheConfiguration.defaultCacheConfig().getValueSerializationPair();
  private static final Map<String, Object> VALUES =
      Map.of(
          "readResolve", Status.LOCKED,
          "readObject", new Season(),
          "guavaSet", ImmutableSet.copyOf(Arrays.copyOf(Month.values(), 6)),
          "guavaMap", ImmutableMap.of(Month.MAY, 1, Month.JUNE, 2, Status.LOCKED, 3),
          "guavaView", ImmutableList.of(1, 2, 3, 4).subList(1, 3),
          "guavaMultimap", ImmutableListMultimap.of(Month.MAY, 1, Month.MAY, 2, Month.JUNE, 3),
          "jdkSet", Set.of(Month.MAY, Status.LOCKED, new Season()));

  @TempDir static Path entries;

  /** The writing JVM. */
  public static void main(String[] args) throws IOException {
    Path directory = Path.of(args[0]);
    for (String name : names()) {
      var bean = new Bean();
      bean.part = VALUES.get(name);

      Files.writeString(directory.resolve(name), CODEC.encode(bean.part));
      Files.writeString(
          directory.resolve(name + ".nested"), CODEC.encode(new Holder(Optional.of(bean))));
      Files.write(directory.resolve(name + ".redis"), ByteUtils.getBytes(REDIS.write(bean.part)));
    }
    Files.writeString(directory.resolve("indexed"), CODEC.encode(new IndexedSet()));
  }

  static Set<String> names() {
    return VALUES.keySet();
  }

  @BeforeAll
  static void writeInAnotherJvm() throws Exception {
    Path log = entries.resolve("log");
    // Sequential identity hash codes differ from the pseudorandom ones of this JVM.
    Process writer =
        new ProcessBuilder(
                Path.of(System.getProperty("java.home"), "bin", "java").toString(),
                "-XX:TieredStopAtLevel=1",
                "-XX:+UnlockExperimentalVMOptions",
                "-XX:hashCode=3",
                "-cp",
                System.getProperty("java.class.path"),
                CacheAcrossJvmsTest.class.getName(),
                entries.toString())
            .redirectErrorStream(true)
            .redirectOutput(log.toFile())
            .start();

    try {
      assertThat(writer.waitFor(3, TimeUnit.MINUTES)).isTrue();
      assertThat(writer.exitValue()).as(Files.readString(log)).isZero();
    } finally {
      writer.destroyForcibly();
    }
  }

  @ParameterizedTest
  @MethodSource("names")
  void hitsEqualTheValueAndTheHitOfRedis(String name) throws IOException {
    Object redis =
        REDIS.read(ByteBuffer.wrap(Files.readAllBytes(entries.resolve(name + ".redis"))));
    Object nested = ((Holder) read(name + ".nested")).bean().orElseThrow().part;

    for (Object hit : List.of(read(name), nested)) {
      // A collection's equals looks keys up on one side only.
      assertThat(hit).isEqualTo(redis).hasSameClassAs(redis).hasSameHashCodeAs(redis);
      assertThat(VALUES.get(name)).isEqualTo(hit);
    }
  }

  @Test
  void aHashTableThatIsInvalidInThisJvmIsAMiss() {
    assertThatThrownBy(() -> read("indexed")).hasMessageContaining("would not find its own keys");
  }

  private static Object read(String name) throws IOException {
    return CODEC.decode(Files.readString(entries.resolve(name)));
  }
}
