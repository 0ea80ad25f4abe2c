package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.kvstore.v1.Item;
import io.github.kvstore.v1.RangeResponse;
import io.github.kvstore.v1.ScanResponse;
import io.grpc.Status.Code;
import java.util.Iterator;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;

class ScanTest extends ScriptedCluster {
  private static ScanResponse entry(String key) {
    return ScanResponse.newBuilder().setKey(key).build();
  }

  private CompletableFuture<List<String>> keys(RangeOptions options) {
    return inBackground(() -> client.scan(KeyRange.all(), options).map(Entry::key).toList());
  }

  @Test
  void ascendingScanResumesAtTheLastKey() throws Exception {
    var keys = keys(RangeOptions.limit(3));
    first.scans.take().send(entry("a")).send(entry("b")).drop();
    var resumed = second.scans.take();
    assertThat(resumed.request().getStartKey()).isEqualTo("b");
    assertThat(resumed.request().getLimit()).isEqualTo(2);
    resumed.send(entry("b")).send(entry("c"));
    assertThat(keys.get()).containsExactly("a", "b", "c");
  }

  @Test
  void descendingScanResumesBelowTheLastKey() throws Exception {
    var keys = keys(RangeOptions.limit(3).withReverse());
    first.scans.take().send(entry("c")).drop();
    var resumed = second.scans.take();
    assertThat(resumed.request().getEndKey()).isEqualTo("c");
    assertThat(resumed.request().getLimit()).isEqualTo(2);
    resumed.respond(entry("b"));
    assertThat(keys.get()).containsExactly("c", "b");
  }

  @Test
  void eachEntryResetsTheRetries() throws Exception {
    var keys = keys(RangeOptions.defaults());
    for (int i = 0; i < 12; i++) {
      (i % 2 == 0 ? first : second).scans.take().send(entry("k" + i)).drop();
    }
    first.scans.take().fail(Code.DATA_LOSS, "CORRUPTION");
    assertFails(keys, CorruptionException.class);
  }

  @Test
  void snapshotsAndFiltersReadPages() throws Exception {
    for (var options :
        List.of(
            RangeOptions.filter(FieldTest.exists("/a")),
            RangeOptions.defaults().withConsistency(Consistency.SNAPSHOT))) {
      var keys = keys(options);
      first.ranges.take().respond(RangeResponse.newBuilder().setNextPageToken("more").build());
      first
          .ranges
          .take()
          .respond(RangeResponse.newBuilder().addItems(Item.newBuilder().setKey("a")).build());
      assertThat(keys.get()).containsExactly("a");
    }
  }

  @Test
  void stalledScanTimesOut() {
    assertThatThrownBy(client.withTimeout(SHORT).scan(KeyRange.all())::toList)
        .isInstanceOf(DeadlineExceededException.class);
    assertThatThrownBy(client.scan(KeyRange.all(), RangeOptions.defaults(), SHORT)::toList)
        .isInstanceOf(DeadlineExceededException.class);
  }

  @Test
  void slowReaderAppliesBackpressureUntilItCloses() throws Exception {
    Stream<Entry> scan = client.scan(KeyRange.all());
    Iterator<Entry> entries = scan.iterator();
    var reading = inBackground(entries::next);
    var stream = first.scans.take().send(entry("a"));
    reading.get();
    flood(stream.out(), entry("k".repeat(256 << 10)));
    scan.close();
    stream.cancelled().get();
    assertThatThrownBy(entries::next).isInstanceOf(ClientClosedException.class);
  }

  @Test
  void cancellingAnAsyncScanClosesTheStream() throws Exception {
    var scan = client.async().scan(KeyRange.all(), entry -> {});
    var stream = first.scans.take();
    scan.cancel(false);
    stream.cancelled().get();
  }

  @Test
  void pageSizeIsRejected() {
    assertFails(keys(RangeOptions.defaults().withPageSize(1)), InvalidArgumentException.class);
  }
}
