package io.github.kvstore.conformance;

import com.fasterxml.jackson.annotation.JsonIgnoreProperties;
import com.fasterxml.jackson.databind.JsonNode;
import io.github.kvstore.client.AggregateGroup;
import io.github.kvstore.client.AsyncKvClient;
import io.github.kvstore.client.AsyncKvCommands;
import io.github.kvstore.client.Change;
import io.github.kvstore.client.DecodingException;
import io.github.kvstore.client.Entry;
import io.github.kvstore.client.IndexInfo;
import io.github.kvstore.client.InvalidArgumentException;
import io.github.kvstore.client.KeyRange;
import io.github.kvstore.client.KvClient;
import io.github.kvstore.client.KvSession;
import io.github.kvstore.client.LeaseInfo;
import io.github.kvstore.client.Page;
import io.github.kvstore.client.PutOptions;
import io.github.kvstore.client.QueryOptions;
import io.github.kvstore.client.QueryPlan;
import io.github.kvstore.client.Transaction;
import io.github.kvstore.client.Txn;
import io.github.kvstore.client.TxnResult;
import io.github.kvstore.client.VersionMismatchException;
import io.github.kvstore.client.WatchOptions;
import java.time.Duration;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.stream.Stream;

/** Performs the suite's steps through one form of the API. */
final class Steps implements AutoCloseable {
  enum Form {
    BLOCKING,
    ASYNC,
    /** Uses the async client for the operations that sessions lack. */
    SESSION
  }

  record Person(String name, int age) {}

  /** Any class annotation disables Jackson's own check for classes without properties. */
  @JsonIgnoreProperties(ignoreUnknown = true)
  static final class Opaque {
    final int state;

    Opaque(int state) {
      this.state = state;
    }
  }

  private final boolean blocking;
  private final KvClient client;
  private final AsyncKvClient async;
  private final AsyncKvCommands commands;

  Steps(KvClient client, Form form) {
    this.client = client;
    blocking = form == Form.BLOCKING;
    async = client.async();
    commands = form == Form.SESSION ? client.session() : async;
  }

  Map<String, ?> perform(Fields step) {
    String op = step.text("op");
    return switch (op) {
      case "put" -> Map.of("version", put(step));
      case "get" -> Results.found(get(step));
      case "touch" -> Map.of("version", touch(step));
      case "patch" -> Map.of("version", patch(step));
      case "delete" -> Map.of("deleted", delete(step));
      case "delete_range" -> Map.of("deleted", deleteRange(Arguments.keyRange(step)));
      case "batch_put" -> Map.of("count", batchPut(step));
      case "batch_get" -> Results.entries(batchGet(step));
      case "range" -> range(step);
      case "scan" -> Results.entries(scan(step));
      case "count" -> Map.of("count", count(step));
      case "query" ->
          Results.entries(query(Arguments.keyRange(step), Arguments.queryOptions(step)));
      case "query_count" -> Map.of("count", queryCount(step));
      case "aggregate" -> Map.of("groups", aggregate(step).stream().map(Results::group).toList());
      case "explain" -> Results.plan(explain(step));
      case "create_index" -> Results.index(createIndex(step));
      case "list_indexes" -> Results.indexStats(findIndex(step.text("name")));
      case "drop_index" -> Map.of("dropped", dropIndex(step.text("name")));
      case "grant_lease" -> Map.of("id", grantLease(step));
      case "renew_leases" -> Map.of("ended", renewLeases(step));
      case "revoke_lease" -> Map.of("revoked", revokeLease(step.number("id")));
      case "get_lease" -> Results.lease(getLease(step));
      case "list_leases" -> Results.lease(findInLeaseList(step));
      case "stats" -> Results.stats(blocking ? client.stats() : await(async.stats()));
      case "txn" -> Results.txn(txn(Arguments.txn(step)));
      case "transact" -> transact(step);
      case "increment_if_unchanged" -> incrementIfUnchanged(step);
      case "misuse_transaction" ->
          Map.of("rejected", TransactionMistakes.isRejected(step, this::runTransaction));
      case "put_lossy" ->
          Map.of("rejected", isLossyPutRejected(step.text("key"), step.text("content")));
      case "read_typed" -> readTyped(step.text("key"), step.text("through"));
      case "enqueue",
          "claim_jobs",
          "renew_claims",
          "fail_job",
          "retry_dead_jobs",
          "list_queues",
          "work" ->
          new QueueSteps(client, blocking).perform(op, step);
      case "create_feed", "delete_feed", "list_feeds", "read_feed", "acknowledge_feed", "consume" ->
          new FeedSteps(client, blocking).perform(op, step);
      default -> new HistorySteps(client, blocking).perform(op, step);
    };
  }

  @Override
  public void close() {
    if (commands instanceof KvSession session) {
      session.close();
    }
  }

  private long put(Fields step) {
    String key = step.text("key");
    if (step.has("value")) {
      String json = step.text("value");
      var options = Arguments.putOptions(step);
      return blocking
          ? client.putText(key, json, options)
          : await(commands.putText(key, json, options));
    }
    byte[] bytes = Arguments.raw(step);
    var options = Arguments.putOptions(step);
    return blocking
        ? client.putRaw(key, bytes, options)
        : await(commands.putRaw(key, bytes, options));
  }

  private Optional<Entry> get(Fields step) {
    String key = step.text("key");
    var options = Arguments.getOptions(step);
    return blocking ? client.get(key, options) : await(commands.get(key, options));
  }

  private long touch(Fields step) {
    String key = step.text("key");
    var options = Arguments.writeOptions(step);
    if (!step.has("ttl")) {
      return blocking ? client.persist(key, options) : await(commands.persist(key, options));
    }
    Duration ttl = Arguments.seconds(step.take("ttl"));
    return blocking ? client.touch(key, ttl, options) : await(commands.touch(key, ttl, options));
  }

  private long patch(Fields step) {
    String key = step.text("key");
    var options = Arguments.patchOptions(step);
    if (step.has("merge")) {
      String json = step.text("merge");
      return blocking
          ? client.mergePatchText(key, json, options)
          : await(commands.mergePatchText(key, json, options));
    }
    String json = step.text("json_patch");
    return blocking
        ? client.jsonPatchText(key, json, options)
        : await(commands.jsonPatchText(key, json, options));
  }

  private boolean delete(Fields step) {
    String key = step.text("key");
    var options = Arguments.writeOptions(step);
    return blocking ? client.delete(key, options) : await(commands.delete(key, options));
  }

  private long deleteRange(KeyRange range) {
    return blocking ? client.deleteRange(range) : await(async.deleteRange(range));
  }

  private int batchPut(Fields step) {
    Map<String, String> entries = new LinkedHashMap<>();
    for (var entry : step.take("entries").properties()) {
      entries.put(entry.getKey(), entry.getValue().textValue());
    }
    var options = Arguments.batchPutOptions(step);
    return blocking
        ? client.batchPutText(entries, options)
        : await(commands.batchPutText(entries, options));
  }

  private List<Entry> batchGet(Fields step) {
    List<String> keys = step.list("keys", JsonNode::textValue);
    if (!step.has("consistency")) {
      return blocking ? client.batchGet(keys) : await(commands.batchGet(keys));
    }
    var level = Arguments.consistency(step.take("consistency"));
    return blocking ? client.batchGet(keys, level) : await(commands.batchGet(keys, level));
  }

  private Map<String, ?> range(Fields step) {
    KeyRange range = Arguments.keyRange(step);
    var options = Arguments.rangeOptions(step);
    if (!step.has("delimiter")) {
      return Results.entries(
          blocking ? drain(client.range(range, options)) : pages(async.range(range, options)));
    }
    String delimiter = step.text("delimiter");
    return Results.folder(
        blocking
            ? drain(client.listFolder(range, delimiter, options))
            : pages(async.listFolder(range, delimiter, options)));
  }

  private List<Entry> scan(Fields step) {
    KeyRange range = Arguments.keyRange(step);
    var options = Arguments.rangeOptions(step);
    return blocking
        ? drain(client.scan(range, options))
        : collect(action -> async.scan(range, options, action));
  }

  private long count(Fields step) {
    KeyRange range = Arguments.keyRange(step);
    var options = Arguments.countOptions(step);
    return blocking ? client.count(range, options) : await(async.count(range, options));
  }

  private List<Entry> query(KeyRange range, QueryOptions options) {
    return blocking ? drain(client.query(range, options)) : pages(async.query(range, options));
  }

  private long queryCount(Fields step) {
    KeyRange range = Arguments.keyRange(step);
    var options = Arguments.queryOptions(step);
    return blocking ? client.queryCount(range, options) : await(async.queryCount(range, options));
  }

  private List<AggregateGroup> aggregate(Fields step) {
    KeyRange range = Arguments.keyRange(step);
    var options = Arguments.aggregateOptions(step);
    return blocking ? client.aggregate(range, options) : await(async.aggregate(range, options));
  }

  private QueryPlan explain(Fields step) {
    KeyRange range = Arguments.keyRange(step);
    var options = Arguments.queryOptions(step);
    return blocking ? client.explain(range, options) : await(async.explain(range, options));
  }

  private IndexInfo createIndex(Fields step) {
    String name = step.text("name");
    var options = Arguments.indexOptions(step);
    return blocking ? client.createIndex(name, options) : await(async.createIndex(name, options));
  }

  private Optional<IndexInfo> findIndex(String name) {
    List<IndexInfo> indexes = blocking ? client.listIndexes() : await(async.listIndexes());
    return indexes.stream().filter(index -> index.name().equals(name)).findFirst();
  }

  private boolean dropIndex(String name) {
    return blocking ? client.dropIndex(name) : await(async.dropIndex(name));
  }

  private long grantLease(Fields step) {
    Duration ttl = Arguments.seconds(step.take("ttl"));
    if (!step.has("request_id")) {
      return blocking ? client.grantLease(ttl) : await(commands.grantLease(ttl));
    }
    String id = step.text("request_id");
    return blocking ? client.grantLease(ttl, id) : await(commands.grantLease(ttl, id));
  }

  private List<Long> renewLeases(Fields step) {
    long[] ids = CaseRun.JSON.convertValue(step.take("ids"), long[].class);
    return blocking ? client.renewLeases(ids) : await(commands.renewLeases(ids));
  }

  private boolean revokeLease(long id) {
    return blocking ? client.revokeLease(id) : await(commands.revokeLease(id));
  }

  private Optional<LeaseInfo> getLease(Fields step) {
    long id = step.number("id");
    if (step.flag("keys")) {
      return blocking ? client.getLeaseWithKeys(id) : await(commands.getLeaseWithKeys(id));
    }
    return blocking ? client.getLease(id) : await(commands.getLease(id));
  }

  private Optional<LeaseInfo> findInLeaseList(Fields step) {
    long id = step.number("id");
    List<LeaseInfo> leases;
    if (step.has("page_size")) {
      // Only the blocking form has a page size.
      leases = drain(client.listLeases(step.take("page_size").intValue()));
    } else {
      leases = blocking ? drain(client.listLeases()) : collect(async::listLeases);
    }
    return leases.stream().filter(lease -> lease.id() == id).findFirst();
  }

  private TxnResult txn(Txn txn) {
    return blocking ? client.txn(txn) : await(async.txn(txn));
  }

  private Map<String, ?> transact(Fields step) {
    String key = step.text("key");
    long times = step.number("times");
    Runnable caller =
        () -> {
          for (long i = 0; i < times; i++) {
            increment(key);
          }
        };
    Stream.generate(() -> inNewThread(caller))
        .limit(step.number("callers"))
        .toList()
        .forEach(Steps::await);
    return Map.of();
  }

  private long increment(String key) {
    Function<Transaction, Long> function =
        transaction -> {
          long next = transaction.get(key, Long.class).orElse(0L) + 1;
          transaction.put(key, next);
          return next;
        };
    return runTransaction(function);
  }

  private <T> T runTransaction(Function<Transaction, T> function) {
    return blocking ? client.transact(function) : await(async.transact(function));
  }

  private Map<String, ?> incrementIfUnchanged(Fields step) {
    String key = step.text("key");
    long times = step.number("times");
    long callers = step.number("callers");

    List<Optional<Entry>> firstReads = Stream.generate(() -> read(key)).limit(callers).toList();
    firstReads.stream()
        .map(first -> inNewThread(() -> incrementFrom(first, key, times, callers * times)))
        .toList()
        .forEach(Steps::await);
    return Map.of();
  }

  private void incrementFrom(Optional<Entry> first, String key, long times, long maxConflicts) {
    long done = 0;
    long conflicts = 0;
    for (Optional<Entry> entry = first; done < times; entry = read(key)) {
      long next = entry.map(found -> found.value(Long.class)).orElse(0L) + 1;
      try {
        write(key, next, PutOptions.ifUnchanged(entry));
        done++;
      } catch (VersionMismatchException e) {
        if (++conflicts > maxConflicts) {
          throw e;
        }
      }
    }
  }

  private Optional<Entry> read(String key) {
    return blocking ? client.get(key) : await(commands.get(key));
  }

  private long write(String key, Object value, PutOptions options) {
    return blocking ? client.put(key, value, options) : await(commands.put(key, value, options));
  }

  private boolean isLossyPutRejected(String key, String content) {
    Object nested = Map.of("nan", Double.NaN, "opaque", new Opaque(1)).get(content);
    try {
      write(key, Map.of("content", List.of(nested)), PutOptions.defaults());
      return false;
    } catch (InvalidArgumentException e) {
      return e.reason().equals("INVALID_JSON");
    }
  }

  private Map<String, ?> readTyped(String key, String through) {
    try {
      Person person = readPerson(key, through).orElseThrow();
      return Map.of("name", person.name(), "age", person.age());
    } catch (DecodingException e) {
      return Map.of("mismatch", e.metadata().get("key"));
    }
  }

  private Optional<Person> readPerson(String key, String through) {
    return switch (through) {
      case "get" ->
          blocking ? client.get(key, Person.class) : await(commands.get(key, Person.class));
      case "query" ->
          query(KeyRange.prefix(key), QueryOptions.defaults()).stream()
              .map(entry -> entry.value(Person.class))
              .findFirst();
      case "watch" -> firstPut(WatchOptions.prefix(key).withState()).value(Person.class);
      case "transaction" -> runTransaction(tx -> tx.get(key, Person.class));
      default -> throw new AssertionError("unknown read " + through);
    };
  }

  private Change firstPut(WatchOptions options) {
    var first = new CompletableFuture<Change>();
    Consumer<Change> listener = change -> change.entry().ifPresent(entry -> first.complete(change));

    var subscription =
        blocking ? client.watch(options, listener) : await(async.watch(options, listener));
    try (subscription) {
      return await(first);
    }
  }

  static CompletableFuture<Void> inNewThread(Runnable action) {
    return CompletableFuture.runAsync(action, task -> new Thread(task).start());
  }

  static <T> List<T> drain(Stream<T> stream) {
    try (stream) {
      return stream.toList();
    }
  }

  static <T> List<T> pages(CompletableFuture<Page<T>> first) {
    Page<T> page = await(first);
    List<T> items = new ArrayList<>(page.items());
    while (page.hasNext()) {
      page = await(page.next());
      items.addAll(page.items());
    }
    return items;
  }

  private static <T> List<T> collect(Function<Consumer<T>, CompletableFuture<Void>> call) {
    List<T> items = new ArrayList<>();
    await(call.apply(items::add));
    return items;
  }

  static <T> T await(CompletableFuture<T> future) {
    try {
      return future.orTimeout(2, TimeUnit.MINUTES).join();
    } catch (CompletionException e) {
      throw e.getCause() instanceof RuntimeException cause ? cause : e;
    }
  }
}
