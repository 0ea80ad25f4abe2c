package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.kvstore.v1.EventKind;
import io.grpc.Status;
import io.grpc.Status.Code;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import org.junit.jupiter.api.Test;

class WatchTest extends ScriptedCluster {
  private final BlockingQueue<String> seen = new LinkedBlockingQueue<>();

  private CompletableFuture<Subscription> subscribe(WatchOptions options) {
    return client
        .async()
        .watch(
            options, change -> seen.add(change.kind() + " " + change.key() + "@" + change.token()));
  }

  private void expect(String... changes) throws InterruptedException {
    for (String change : changes) {
      assertThat(seen.take()).isEqualTo(change);
    }
  }

  @Test
  void resumesOnTheNextEndpointWithoutDuplicates() throws Exception {
    subscribe(WatchOptions.all());
    first.watches.take().send(message("t1")).send(message("", put("a", 1))).drop();
    var resumed = second.watches.take();
    assertThat(resumed.request().getToken()).isEqualTo("t1");
    resumed.respond(
        message("t2", put("a", 1), event(EventKind.EVENT_KIND_EXPIRED, "a", 1), put("b", 2)));
    expect("PUT a@t1", "EXPIRED a@t1", "PUT b@t2");
    assertThat(first.watches.take().request().getToken()).isEqualTo("t2");
  }

  @Test
  void incompleteStateIsRequestedAgainWithAReset() throws Exception {
    subscribe(WatchOptions.all().withToken("old").withProgress());
    first.watches.take().send(reset("", put("a", 1))).drop();
    var resumed = second.watches.take();
    assertThat(resumed.request().getToken()).isEmpty();
    assertThat(resumed.request().getState()).isTrue();
    resumed.send(message("")).send(message("t", put("a", 1)));
    expect("RESET @", "PUT a@", "RESET @", "PUT a@t", "PROGRESS @t");
  }

  @Test
  void establishedWatchOutlastsTheRetryLimitAndProxyDeadlines() throws Exception {
    var opening = subscribe(WatchOptions.all());
    for (int i = 0; i < 12; i++) {
      (i % 2 == 0 ? first : second)
          .watches
          .take()
          .send(message("a"))
          .send(message("b"))
          .out()
          .onError(Status.DEADLINE_EXCEEDED.asException());
    }
    first.watches.take().fail(Code.PERMISSION_DENIED, "NOT_ALLOWED");
    assertFails(opening.get().done(), PermissionDeniedException.class);
  }

  @Test
  void silentNodeIsReplaced() throws Exception {
    WatchStream.open(client.transport, client.timeout, WatchOptions.all(), SHORT).next();
    assertThat(second.watches.take().request().getHeartbeats()).isTrue();
  }

  @Test
  void unreachableEndpointsFailTheStart() {
    first.close();
    second.close();
    assertThatThrownBy(() -> client.watch(WatchOptions.all()))
        .isInstanceOf(UnavailableException.class);
  }

  @Test
  void slowReaderAppliesBackpressureAndLosesNothing() throws Exception {
    var opening = inBackground(() -> client.watch(WatchOptions.all()));
    var stream = first.watches.take().send(message("t"));
    Watch<Change> watch = opening.get();
    assertThat(watch.poll(Duration.ZERO)).isEmpty();
    int sent = flood(stream.out(), message("t", put("k".repeat(256 << 10), 1)));
    stream.send(message("t", put("last", 2)));
    assertThat(watch.stream().takeWhile(change -> change.version() == 1).count()).isEqualTo(sent);
  }

  @Test
  void closeEndsTheIterationAndTheStream() throws Exception {
    var opening = inBackground(() -> client.watch(WatchOptions.all()));
    var stream = first.watches.take().send(message("t"));
    var reading = inBackground(opening.get().iterator()::hasNext);
    opening.get().close();
    assertThat(reading.get()).isFalse();
    stream.cancelled().get();
  }

  @Test
  void cancellingTheStartClosesTheStream() throws Exception {
    var opening = subscribe(WatchOptions.all());
    var stream = first.watches.take();
    opening.cancel(false);
    stream.cancelled().get();
  }

  @Test
  void listenerExceptionEndsTheSubscription() throws Exception {
    var opening = client.async().watch(WatchOptions.all(), change -> change.value(List.class));
    first.watches.take().send(message("t", put("a", 1))).cancelled().get();
    assertFails(opening.get().done(), DecodingException.class);
  }

  @Test
  void closingTheClientFailsTheSubscription() throws Exception {
    var opening = subscribe(WatchOptions.all());
    first.watches.take().send(message("t"));
    Subscription subscription = opening.get();
    client.close();
    assertFails(subscription.done(), ClientClosedException.class);
  }

  @Test
  void electionObserverSkipsStatesThatAResetRepeats() throws Exception {
    client
        .async()
        .election("e")
        .observe(leader -> seen.add(leader.map(Entry::text).orElse("none")));
    first
        .watches
        .take()
        .send(message("t"))
        .send(reset("t"))
        .send(message("t", put("e", 7)))
        .send(reset("t", put("e", 7)))
        .send(reset("t"));
    expect("none", "7", "none");
  }
}
