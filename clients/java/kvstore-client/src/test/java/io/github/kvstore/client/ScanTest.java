package io.github.kvstore.client;

import static io.github.kvstore.client.Consistency.LEASE;
import static io.github.kvstore.client.Consistency.LINEARIZABLE;
import static io.github.kvstore.client.Consistency.SNAPSHOT;
import static io.github.kvstore.client.Consistency.STALE;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.kvstore.v1.Item;
import io.github.kvstore.v1.RangeRequest;
import io.github.kvstore.v1.RangeResponse;
import io.grpc.Status.Code;
import java.time.Duration;
import java.util.Iterator;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;

class ScanTest extends ScriptedCluster {
  private static final RangeOptions IN_SNAPSHOT = RangeOptions.defaults().withConsistency(SNAPSHOT);

  private final AtomicLong clock = new AtomicLong();

  private static RangeResponse page(String token, String... keys) {
    return RangeResponse.newBuilder()
        .setNextPageToken(token)
        .addAllItems(Stream.of(keys).map(key -> Item.newBuilder().setKey(key).build()).toList())
        .build();
  }

  /** Checks the next request to the first node, and responds. A limit of 0 stands for none. */
  private RangeRequest serve(Consistency consistency, String token, int limit, RangeResponse page)
      throws InterruptedException {
    var call = first.ranges.take();
    assertThat(call.request())
        .returns(consistency.toProto(), RangeRequest::getConsistency)
        .returns(token, RangeRequest::getPageToken)
        .returns(limit, RangeRequest::getLimit);
    call.respond(page);
    return call.request();
  }

  private CompletableFuture<List<String>> keys(RangeOptions options) {
    return inBackground(() -> client.scan(KeyRange.all(), options).map(Entry::key).toList());
  }

  /** Scans with a consumer that advances the fake clock by this many seconds for each entry. */
  private CompletableFuture<List<String>> keysSlowly(
      RangeOptions options, Duration total, int seconds) {
    var scan = new Scan(client.async(), KeyRange.all(), options, total, clock::get);
    return inBackground(() ->
        scan.stream()
            .map(entry -> {
              clock.addAndGet(Duration.ofSeconds(seconds).toNanos());
              return entry.key();
            })
            .toList());
  }

  private static void assertSnapshotGone(CompletableFuture<?> scan) {
    assertThatThrownBy(scan::get)
        .cause()
        .isInstanceOfSatisfying(
            KvException.class, error -> assertThat(error.reason()).isEqualTo("SNAPSHOT_GONE"));
  }

  @Test
  void scanOfOnePageTakesNoSnapshot() throws Exception {
    var all = keys(RangeOptions.defaults());
    serve(LINEARIZABLE, "", 0, page("", "a", "b"));
    assertThat(all.get()).containsExactly("a", "b");

    var limited = keys(RangeOptions.limit(2));
    serve(LINEARIZABLE, "", 2, page("more", "a", "b"));
    assertThat(limited.get()).containsExactly("a", "b");
    assertThat(first.ranges.queue).isEmpty();
  }

  @Test
  void longerScanRestartsInASnapshot() throws Exception {
    var keys =
        keys(
            RangeOptions.limit(4)
                .withReverse()
                .withFilter(FieldTest.exists("/a"))
                .withFields("/a"));
    var requests =
        List.of(
            serve(LINEARIZABLE, "", 4, page("discarded", "y", "x")),
            serve(SNAPSHOT, "", 4, page("1", "d", "c")),
            serve(SNAPSHOT, "1", 2, page("2")),
            serve(SNAPSHOT, "2", 2, page("3", "b", "a")));
    assertThat(keys.get()).containsExactly("d", "c", "b", "a");
    assertThat(requests)
        .allMatch(r -> r.getReverse() && r.getFilterCount() == 1 && r.getFieldsCount() == 1);
  }

  @Test
  void otherLevelsApplyFromTheFirstPage() throws Exception {
    for (var level : List.of(SNAPSHOT, STALE, LEASE)) {
      var keys = keys(RangeOptions.defaults().withConsistency(level));
      serve(level, "", 0, page("1", "a"));
      serve(level, "1", 0, page("", "b"));
      assertThat(keys.get()).containsExactly("a", "b");
    }
  }

  @Test
  void slowReaderRenewsTheSnapshot() throws Exception {
    var keys = keysSlowly(RangeOptions.defaults(), null, 10);
    serve(LINEARIZABLE, "", 0, page("discarded", "x"));
    serve(SNAPSHOT, "", 0, page("1", "a", "b", "c", "d", "e"));
    serve(SNAPSHOT, "1", 1, page("2", "f")); // before c
    serve(SNAPSHOT, "2", 1, page("3")); // before e
    serve(SNAPSHOT, "3", 0, page("", "g", "h", "i"));
    assertThat(keys.get()).containsExactly("a", "b", "c", "d", "e", "f", "g", "h", "i");
  }

  @Test
  void noRenewalOnceTheLimitIsBufferedOrWithoutASnapshot() throws Exception {
    var limited = keysSlowly(IN_SNAPSHOT.withLimit(2), null, 30);
    serve(SNAPSHOT, "", 2, page("1", "a", "b"));
    assertThat(limited.get()).containsExactly("a", "b");

    var stale = keysSlowly(RangeOptions.defaults().withConsistency(STALE), null, 30);
    serve(STALE, "", 0, page("1", "a", "b"));
    serve(STALE, "1", 0, page(""));
    assertThat(stale.get()).containsExactly("a", "b");
  }

  @Test
  void lostSnapshotEndsTheScan() throws Exception {
    var keys = new CopyOnWriteArrayList<String>();
    var scan = client.async().scan(KeyRange.all(), entry -> keys.add(entry.key()));
    serve(LINEARIZABLE, "", 0, page("discarded", "x"));
    serve(SNAPSHOT, "", 0, page("1", "a"));
    first.ranges.take().fail(Code.FAILED_PRECONDITION, "SNAPSHOT_GONE");
    assertSnapshotGone(scan);
    assertThat(keys).containsExactly("a");

    var renewing = keysSlowly(IN_SNAPSHOT, null, 30);
    serve(SNAPSHOT, "", 0, page("1", "a", "b"));
    first.ranges.take().fail(Code.FAILED_PRECONDITION, "SNAPSHOT_GONE");
    assertSnapshotGone(renewing);
  }

  @Test
  void eachPageFailsOverWithItsOwnRetries() throws Exception {
    var keys = keys(IN_SNAPSHOT);
    for (int i = 0; i < 12; i++) {
      var dropped = (i % 2 == 0 ? first : second).ranges.take();
      dropped.drop();
      var retried = (i % 2 == 0 ? second : first).ranges.take();
      assertThat(retried.request()).isEqualTo(dropped.request());
      retried.respond(page("after " + i, "k" + i));
    }
    first.ranges.take().fail(Code.DATA_LOSS, "CORRUPTION");
    assertFails(keys, CorruptionException.class);
  }

  @Test
  void stalledScanTimesOut() {
    assertThatThrownBy(client.withTimeout(SHORT).scan(KeyRange.all())::toList)
        .isInstanceOf(DeadlineExceededException.class);
    assertThatThrownBy(client.scan(KeyRange.all(), RangeOptions.defaults(), SHORT)::toList)
        .isInstanceOf(DeadlineExceededException.class);
  }

  @Test
  void totalTimeoutCoversAllPagesAndBufferedEntries() throws Exception {
    var keys = keysSlowly(IN_SNAPSHOT, Duration.ofSeconds(100), 60);
    serve(SNAPSHOT, "", 0, page("1", "a"));
    serve(SNAPSHOT, "1", 0, page("", "b", "c"));
    assertFails(keys, DeadlineExceededException.class);
  }

  @Test
  void closedStreamYieldsNoBufferedEntry() throws Exception {
    Stream<Entry> scan = client.scan(KeyRange.all());
    Iterator<Entry> entries = scan.iterator();
    var reading = inBackground(entries::next);
    serve(LINEARIZABLE, "", 0, page("", "a", "b"));
    reading.get();
    scan.close();
    assertThatThrownBy(entries::next).isInstanceOf(ClientClosedException.class);
  }

  @Test
  void closingTheStreamCancelsThePageInFlight() throws Exception {
    Stream<Entry> scan = client.withTimeout(Duration.ofHours(1)).scan(KeyRange.all());
    var reading = inBackground(scan::toList);
    var call = first.ranges.take();
    scan.close();
    call.cancelled().get();
    assertFails(reading, ClientClosedException.class);
  }

  @Test
  void closingTheClientEndsTheScan() throws Exception {
    var reading =
        inBackground(client.withTimeout(Duration.ofHours(1)).scan(KeyRange.all())::toList);
    first.ranges.take();
    client.close();
    assertFails(reading, ClientClosedException.class);
  }

  @Test
  void cancellingAnAsyncScanCancelsThePageInFlight() throws Exception {
    var scan = client.withTimeout(Duration.ofHours(1)).async().scan(KeyRange.all(), entry -> {});
    var call = first.ranges.take();
    scan.cancel(false);
    call.cancelled().get();
  }

  @Test
  void interruptEndsTheScanWithinAPage() throws Exception {
    var reading =
        inBackground(() -> {
          client.scan(KeyRange.all()).forEach(entry -> Thread.currentThread().interrupt());
          return null;
        });
    serve(LINEARIZABLE, "", 0, page("", "a", "b"));
    assertFails(reading, KvException.class);
  }

  @Test
  void pageSizeIsRejected() {
    assertFails(keys(RangeOptions.defaults().withPageSize(1)), InvalidArgumentException.class);
  }
}
