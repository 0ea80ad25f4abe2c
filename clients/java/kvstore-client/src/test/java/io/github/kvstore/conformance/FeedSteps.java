package io.github.kvstore.conformance;

import static io.github.kvstore.conformance.Steps.await;

import com.fasterxml.jackson.databind.JsonNode;
import io.github.kvstore.client.AsyncKvClient;
import io.github.kvstore.client.FeedBatch;
import io.github.kvstore.client.FeedChange;
import io.github.kvstore.client.FeedConsumer;
import io.github.kvstore.client.FeedInfo;
import io.github.kvstore.client.FeedOptions;
import io.github.kvstore.client.KvClient;
import java.time.Duration;
import java.time.Instant;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;

/** Performs the suite's feed steps, with blocking calls or with futures. */
final class FeedSteps {
  private final KvClient client;
  private final AsyncKvClient async;
  private final boolean blocking;

  FeedSteps(KvClient client, boolean blocking) {
    this.client = client;
    this.async = client.async();
    this.blocking = blocking;
  }

  Map<String, ?> perform(String op, Fields step) {
    String name = step.text("name");
    return switch (op) {
      case "create_feed" -> Map.of("created", create(name, step));
      case "delete_feed" ->
          Map.of("deleted", blocking ? client.deleteFeed(name) : await(async.deleteFeed(name)));
      case "list_feeds" -> find(name);
      case "read_feed" -> batch(read(name, step));
      case "acknowledge_feed" -> acknowledge(name, step.number("lease"), step.text("token"));
      case "consume" -> consume(name, step.number("changes"));
      default -> throw new AssertionError("unknown step " + op);
    };
  }

  private boolean create(String name, Fields step) {
    var options = FeedOptions.prefix(step.text("prefix"));
    options = step.apply(options, "keep", Arguments::seconds, FeedOptions::withKeep);
    options = step.apply(options, "max_bytes", JsonNode::longValue, FeedOptions::withMaxBytes);
    options = step.apply(options, "user", JsonNode::textValue, FeedOptions::withUser);
    options = step.flag("state") ? options.withState() : options;
    return blocking ? client.createFeed(name, options) : await(async.createFeed(name, options));
  }

  private Map<String, Object> find(String name) {
    List<FeedInfo> feeds = blocking ? client.listFeeds() : await(async.listFeeds());
    return feeds.stream()
        .filter(feed -> feed.name().equals(name))
        .findFirst()
        .map(FeedSteps::feed)
        .orElse(Results.MISSING);
  }

  private FeedBatch read(String name, Fields step) {
    long lease = step.number("lease");
    if (!step.has("wait")) {
      return blocking ? client.readFeed(name, lease) : await(async.readFeed(name, lease));
    }
    Duration wait = Arguments.seconds(step.take("wait"));
    return blocking ? client.readFeed(name, lease, wait) : await(async.readFeed(name, lease, wait));
  }

  private Map<String, ?> acknowledge(String name, long lease, String token) {
    if (blocking) {
      client.acknowledgeFeed(name, lease, token);
    } else {
      await(async.acknowledgeFeed(name, lease, token));
    }
    return Map.of();
  }

  private Map<String, ?> consume(String name, long wanted) {
    List<FeedChange> received = new CopyOnWriteArrayList<>();
    var resets = new AtomicInteger();
    var started = new CompletableFuture<FeedConsumer>();
    Consumer<FeedBatch> receive =
        batch -> {
          received.addAll(batch.changes());
          resets.addAndGet(batch.reset() ? 1 : 0);
          if (received.size() >= wanted && !batch.partial()) {
            started.join().close();
          }
        };

    FeedConsumer consumer =
        blocking
            ? client.consume(name, receive::accept)
            : async.consume(
                name, batch -> CompletableFuture.completedFuture(batch).thenAccept(receive));
    try (consumer) {
      started.complete(consumer);
      await(consumer.done());
    }

    Map<String, Object> fields = changes(received);
    fields.put("resets", resets.get());
    return fields;
  }

  private static Map<String, Object> feed(FeedInfo feed) {
    Map<String, Object> fields = new HashMap<>();
    feed.prefix().ifPresent(prefix -> fields.put("prefix", prefix));
    feed.lease().ifPresent(lease -> fields.put("lease", lease));
    fields.put("keep", feed.keep().toSeconds());
    fields.put("max_bytes", feed.maxBytes());
    fields.put("state", feed.state());
    fields.put("user", feed.user().orElse(""));
    fields.put("lag_bytes", feed.lagBytes());
    fields.put("stopped", feed.stopped().orElse(""));
    return fields;
  }

  private static Map<String, Object> batch(FeedBatch batch) {
    Map<String, Object> fields = changes(batch.changes());
    fields.put("reset", batch.reset());
    fields.put("partial", batch.partial());
    fields.put("token", batch.token());
    fields.put("busy", batch.busy());
    return fields;
  }

  private static Map<String, Object> changes(List<FeedChange> changes) {
    var items =
        changes.stream()
            .sorted(Comparator.comparing(FeedChange::key))
            .map(FeedSteps::change)
            .toList();
    return new HashMap<>(Map.of("items", items, "count", items.size()));
  }

  private static Map<String, Object> change(FeedChange change) {
    Map<String, Object> fields = change.entry().map(Results::entry).orElseGet(HashMap::new);
    fields.put("kind", change.kind().name().toLowerCase(Locale.ROOT));
    fields.put("key", change.key());
    fields.put("version", change.version());
    fields.put("time_ms", change.time().map(Instant::toEpochMilli).orElse(0L));
    return fields;
  }
}
