package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.kvstore.v1.EventKind;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.Function;
import org.junit.jupiter.api.Test;

class PrefixCacheTest extends ScriptedCluster {
  @Test
  void servesTheOldStateUntilAResetIsComplete() throws Exception {
    var opening = client.async().cache("p/", Integer.class);
    var stream = first.watches.take().send(message("t", put("p/a", 1)));
    var cache = opening.get();
    stream.send(reset("", put("p/b", 2))).drop();
    var resumed = second.watches.take();
    assertThat(cache.snapshot()).isEqualTo(Map.of("p/a", 1));
    resumed.send(message("t", put("p/c", 3)));
    waitUntil(() -> cache.get("p/a").isEmpty());
    assertThat(cache.snapshot()).isEqualTo(Map.of("p/c", 3));
    assertThatThrownBy(() -> cache.get("q")).isInstanceOf(InvalidArgumentException.class);
    cache.close();
    assertThatThrownBy(cache::size).isInstanceOf(ClientClosedException.class);
    resumed.cancelled().get();
  }

  @Test
  void byteBoundCountsOnlyLiveEntries() throws Exception {
    var opening = client.async().cache("", CacheOptions.defaults().withMaxBytes(4));
    var stream =
        first
            .watches
            .take()
            .send(
                message(
                    "t",
                    put("a", 1),
                    put("b", 2),
                    put("b", 3),
                    event(EventKind.EVENT_KIND_UNMATCHED, "a", 4),
                    put("c", 5)));
    var cache = opening.get();
    assertThat(cache.size()).isEqualTo(2);
    stream.send(message("t", put("c", 10))).cancelled().get();
    assertThatThrownBy(cache::size).hasMessageContaining("5, but maxBytes is 4");
  }

  @Test
  void tooManyKeysFailTheLoad() throws Exception {
    var opening = client.async().cache("", CacheOptions.defaults().withMaxKeys(1));
    first.watches.take().send(message("", put("a", 1), put("b", 2))).cancelled().get();
    assertThatThrownBy(opening::get)
        .cause()
        .hasFieldOrPropertyWithValue("reason", "CACHE_TOO_LARGE");
  }

  @Test
  void entriesAreInUtf8Order() throws Exception {
    var opening = client.async().cache("");
    first
        .watches
        .take()
        .send(
            message(
                "t",
                put(Character.toString(0x1f600), 3),
                put(Character.toString(0xff21), 2),
                put("a", 1)));
    assertThat(opening.get().entries()).extracting(Entry::version).containsExactly(1L, 2L, 3L);
  }

  @Test
  void loadHasADeadline() {
    assertFails(client.async().withTimeout(SHORT).cache(""), DeadlineExceededException.class);
  }

  @Test
  void listenerSeesEachAppliedChangeAndTheDifferencesOfAReset() throws Exception {
    var opened = new CompletableFuture<PrefixCache<Integer>>();
    var seen = new LinkedBlockingQueue<String>();
    Function<Optional<Entry>, Integer> number =
        entry -> entry.map(found -> found.value(Integer.class)).orElse(0);
    PrefixCacheListener listener =
        (key, previous, current) ->
            seen.add(
                "%s %s>%s %s"
                    .formatted(
                        key,
                        number.apply(previous),
                        number.apply(current),
                        opened.join().snapshot()));

    var opening =
        client.async().cache("", Integer.class, CacheOptions.defaults().withOnChange(listener));
    var stream = first.watches.take().send(message("t", put("a", 1), put("b", 2)));
    opened.complete(opening.get());

    stream.send(
        message("t", event(EventKind.EVENT_KIND_UNMATCHED, "x", 3), put("a", 3), put("c", 4)));
    assertThat(seen.take()).isEqualTo("a 1>3 {a=3, b=2, c=4}");
    assertThat(seen.take()).isEqualTo("c 0>4 {a=3, b=2, c=4}");

    stream.send(reset("t", put("a", 3), put("c", 5)));
    assertThat(seen.take()).isEqualTo("b 2>0 {a=3, c=5}");
    assertThat(seen.take()).isEqualTo("c 4>5 {a=3, c=5}");

    stream.send(message("t", event(EventKind.EVENT_KIND_DELETED, "a", 6)));
    assertThat(seen.take()).isEqualTo("a 3>0 {c=5}");
  }

  @Test
  void failingListenerFailsTheCache() throws Exception {
    PrefixCacheListener listener =
        (key, previous, current) -> current.orElseThrow().value(Map.class);
    var opening = client.async().cache("", CacheOptions.defaults().withOnChange(listener));
    var stream = first.watches.take().send(message("t"));
    var cache = opening.get();

    stream.send(message("t", put("a", 1))).cancelled().get();
    assertThatThrownBy(cache::size)
        .hasMessageContaining("listener failed on \"a\"")
        .hasCauseInstanceOf(DecodingException.class);
  }

  @Test
  void listenerMayCloseTheCache() throws Exception {
    var opened = new CompletableFuture<PrefixCache<Entry>>();
    PrefixCacheListener listener = (key, previous, current) -> opened.join().close();
    var opening = client.async().cache("", CacheOptions.defaults().withOnChange(listener));
    var stream = first.watches.take().send(message("t"));
    opened.complete(opening.get());

    stream.send(message("t", put("a", 1))).cancelled().get();
    assertThatThrownBy(opened.get()::size).isInstanceOf(ClientClosedException.class);
  }
}
