package io.github.kvstore.client;

import io.github.kvstore.v1.AddOperation;
import io.github.kvstore.v1.Item;
import io.github.kvstore.v1.KvServiceGrpc;
import io.github.kvstore.v1.Operation;
import io.github.kvstore.v1.PutOperation;
import io.github.kvstore.v1.TxnRequest;
import io.github.kvstore.v1.TxnResponse;
import java.time.Duration;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Future;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.function.BooleanSupplier;
import java.util.function.Function;
import java.util.function.Supplier;

/**
 * One run of an optimistic transaction; see {@link KvClient#transact}. Reads record their versions,
 * and writes are buffered until the commit. Several threads may use a transaction, but the function
 * must wait for them, because the transaction ends when the function returns.
 */
public final class Transaction {
  private static final System.Logger LOG = System.getLogger(Transaction.class.getName());
  private static final long FIRST_BACKOFF = TimeUnit.MILLISECONDS.toNanos(5);
  private static final long MAX_BACKOFF = TimeUnit.MILLISECONDS.toNanos(500);

  private final Transport transport;
  private final long deadline;
  private final Thread functionThread = Thread.currentThread();

  // Guards the fields below. After the end, only the function's thread uses the reads and writes.
  private final Object lock = new Object();
  private final Map<String, Optional<Entry>> reads = new LinkedHashMap<>();
  private final WriteBuffer writes = new WriteBuffer();
  private final Map<String, Entry> updateBases = new HashMap<>(); // what a put is merged into
  private KvException failure; // Fails the transaction even if the function catches it.
  private String comment; // null if unset
  private int pendingCalls;
  private boolean usedByFunctionThread;
  private boolean lateUseLogged;
  private boolean ended;

  private Transaction(Transport transport, long deadline) {
    this.transport = transport;
    this.deadline = deadline;
  }

  /** Reads a key. A value that this transaction wrote has version 0. */
  public Optional<Entry> get(String key) {
    return track(() -> read(key));
  }

  /** Reads and decodes a document. */
  public <T> Optional<T> get(String key, Class<T> type) {
    // A DecodingException does not fail the transaction, because the read itself succeeded.
    return get(key).map(entry -> entry.value(type));
  }

  /**
   * Stores a value as JSON on commit. If the function has read the key, the put keeps the members
   * that the read's type does not know; see {@link PutOptions#withIfUnchanged}. To replace the
   * document, delete the key first.
   */
  public void put(String key, Object value) {
    put(key, value, PutOptions.defaults());
  }

  /** Like {@link #put(String, Object)}, with options. */
  public void put(String key, Object value, PutOptions options) {
    if (value instanceof JsonText text) {
      putText(key, text.text(), options);
      return;
    }

    track(() -> {
      Entry base;
      synchronized (lock) {
        base = updateBases.get(key);
      }
      String text = Update.encode(transport.json(), base, value);
      return buffer(key, Op.putText(key, text, options), /* isUpdate= */ true);
    });
  }

  /** Stores JSON text on commit. */
  public void putText(String key, String json) {
    putText(key, json, PutOptions.defaults());
  }

  /** Like {@link #putText(String, String)}, with options. */
  public void putText(String key, String json, PutOptions options) {
    write(key, () -> Op.putText(key, json, options));
  }

  /** Stores arbitrary bytes on commit. */
  public void putRaw(String key, byte[] bytes) {
    putRaw(key, bytes, PutOptions.defaults());
  }

  /** Like {@link #putRaw(String, byte[])}, with options. */
  public void putRaw(String key, byte[] bytes, PutOptions options) {
    write(key, () -> Op.putRaw(key, bytes, options));
  }

  /** Deletes a key on commit. */
  public void delete(String key) {
    write(key, () -> Op.delete(key));
  }

  /**
   * Adds to a 64-bit integer on commit. A missing key counts as 0. An add reads nothing, so adds to
   * a busy key do not conflict. It cannot follow a put or delete of the key, and a get cannot
   * follow it.
   */
  public void add(String key, long amount) {
    add(key, amount, AddOptions.defaults());
  }

  /** Like {@link #add(String, long)}, with options. Several adds may change one document. */
  public void add(String key, long amount, AddOptions options) {
    track(() -> {
      AddOperation add = Op.add(key, amount, options).toProto(transport.json()).getAdd();

      synchronized (lock) {
        checkOpen();
        writes.add(add);
        return add;
      }
    });
  }

  /** Adds a value to a queue on commit. Use {@link Op#enqueue} if you need the job's id. */
  public void enqueue(String queue, Object value) {
    enqueue(queue, value, EnqueueOptions.defaults());
  }

  /** Like {@link #enqueue(String, Object)}, with options. */
  public void enqueue(String queue, Object value, EnqueueOptions options) {
    writeJob(() -> Op.enqueue(queue, value, options));
  }

  /** Removes a job on commit, which throws {@link ClaimLostException} if the claim has ended. */
  public void finish(Job job) {
    writeJob(() -> Op.finish(job));
  }

  /** Sets the comment of the transaction's writes; see {@link PutOptions#withComment}. */
  public void setComment(String comment) {
    String checked = track(() -> Checks.comment(comment));

    synchronized (lock) {
      checkOpen();
      this.comment = checked;
    }
  }

  /** Runs a function until it commits. The guard is the lock that must be held, or null. */
  static <T> T run(
      Transport transport,
      Duration timeout,
      KvLock guard,
      Function<Transaction, T> function,
      BooleanSupplier cancelled) {
    long deadline = System.nanoTime() + timeout.toNanos();
    var conflicts = new Conflicts();
    for (long window = FIRST_BACKOFF; ; window = Math.min(2 * window, MAX_BACKOFF)) {
      var transaction = new Transaction(transport, deadline);
      T result = null;
      RuntimeException thrown = null;
      boolean unfinished;
      try {
        result = function.apply(transaction);
      } catch (RuntimeException e) {
        // Inconsistent reads may have caused the exception, so the reads are still validated.
        thrown = e;
      } finally {
        unfinished = transaction.end(result);
      }

      if (transaction.failure != null) {
        boolean isOwnError = thrown != null && !thrown.equals(transaction.failure);
        throw isOwnError ? thrown : conflicts.explain(transaction.failure);
      }
      if (thrown == null && unfinished) {
        throw new IllegalStateException(
            "the transaction function returned before its work had finished, so nothing was written;"
                + " join its futures and threads inside the function");
      }

      if (cancelled.getAsBoolean()) {
        throw new CancellationException();
      }
      List<Operation> operations = thrown == null ? transaction.writes.operations() : List.of();
      if (transaction.commit(operations, guard, conflicts)) {
        if (thrown != null) {
          throw thrown;
        }
        return result;
      }
      backOff(window, deadline, conflicts);
    }
  }

  /** Rejects further calls, and returns whether a commit could miss some of the writes. */
  private boolean end(Object result) {
    synchronized (lock) {
      ended = true;

      // A function that did its own work may return an unrelated future as its result.
      return pendingCalls > 0 || (!usedByFunctionThread && isUnfinished(result));
    }
  }

  private static boolean isUnfinished(Object result) {
    if (result instanceof CompletionStage<?> stage) {
      CompletableFuture<?> future = stage.toCompletableFuture();
      return !future.isDone() || future.isCompletedExceptionally();
    }

    return result instanceof Future<?> future && !future.isDone();
  }

  private static void backOff(long window, long deadline, Conflicts conflicts) {
    long delay = ThreadLocalRandom.current().nextLong(window);
    if (deadline - System.nanoTime() <= delay) {
      throw conflicts.giveUp();
    }
    try {
      TimeUnit.NANOSECONDS.sleep(delay);
    } catch (InterruptedException e) {
      throw Errors.interrupted();
    }
  }

  /** Returns false on a conflict. */
  private boolean commit(List<Operation> operations, KvLock guard, Conflicts conflicts) {
    if (guard == null && operations.isEmpty() && reads.size() < 2) {
      return true; // A single read is consistent without validation.
    }
    var request =
        TxnRequest.newBuilder().addAllOperations(operations).setRequestId(Checks.requestId(null));
    if (comment != null && !operations.isEmpty()) {
      request.setComment(comment);
    }
    reads.forEach((key, entry) ->
        request
            .addConditionsBuilder()
            .setKey(key)
            .setVersion(entry.map(Entry::version).orElse(0L)));
    if (guard != null) {
      request.addConditions(guard.guard().toProto(transport.json()));
    }

    TxnResponse response;
    try {
      response = execute(Call.of(KvServiceGrpc.getTxnMethod(), request.build(), it -> it));
    } catch (KvException e) {
      throw conflicts.explain(e);
    }
    for (int index : response.getFailedConditionsList()) {
      if (guard != null && index == reads.size()) {
        throw Errors.lockLost(guard.name(), "nothing was written");
      }
      conflicts.add(request.getConditions(index).getKey());
    }
    return response.getSucceeded();
  }

  private Optional<Entry> read(String key) {
    synchronized (lock) {
      checkOpen();
      Operation written = writes.get(key);
      if (written != null) {
        return written.hasPut()
            ? Optional.of(updateBases.compute(key, (_, base) -> entryOf(written.getPut(), base)))
            : Optional.empty();
      }
      if (reads.containsKey(key)) {
        return reads.get(key);
      }
    }

    Optional<Entry> fetched =
        execute(transport.calls().get(key, GetOptions.defaults(), entry -> entry));

    synchronized (lock) {
      checkOpen();
      // Concurrent readers of a key must all see the version that the commit validates.
      Optional<Entry> entry = reads.computeIfAbsent(key, _ -> fetched);
      entry.ifPresent(found -> updateBases.putIfAbsent(key, found));
      return entry;
    }
  }

  private void write(String key, Supplier<Op> op) {
    track(() -> buffer(key, op.get(), /* isUpdate= */ false));
  }

  private void writeJob(Supplier<Op> op) {
    track(() -> {
      Operation encoded = op.get().toProto(transport.json());

      synchronized (lock) {
        checkOpen();
        writes.addJobOperation(encoded);
        return encoded;
      }
    });
  }

  private Operation buffer(String key, Op op, boolean isUpdate) {
    Operation encoded = op.toProto(transport.json());

    synchronized (lock) {
      checkOpen();
      writes.replace(key, encoded);
      if (!isUpdate) {
        updateBases.remove(key);
      }
      return encoded;
    }
  }

  /** Counts a call as pending while it runs, and records its failure. */
  private <T> T track(Supplier<T> call) {
    synchronized (lock) {
      checkOpen();
      pendingCalls++;
      usedByFunctionThread |= Thread.currentThread().equals(functionThread);
    }

    try {
      return call.get();
    } catch (KvException e) {
      synchronized (lock) {
        if (!ended) {
          failure = e;
        }
      }
      throw e;
    } finally {
      synchronized (lock) {
        pendingCalls--;
      }
    }
  }

  /** The entry inherits the types of the one that the put has updated, which may be null. */
  private Entry entryOf(PutOperation put, Entry base) {
    var item = Item.newBuilder().setKey(put.getKey());
    if (put.hasRaw()) {
      item.setRaw(put.getRaw());
    } else {
      item.setValue(put.getValue());
    }
    if (put.hasTtl()) {
      item.setTtl(put.getTtl());
    }
    if (put.hasLease()) {
      item.setLease(put.getLease());
    }
    return new Entry(item.build(), transport.json(), base == null ? List.of() : base.readTypes());
  }

  private <T> T execute(Call<?, ?, T> call) {
    return transport.execute(call, Duration.ofNanos(deadline - System.nanoTime()));
  }

  private void checkOpen() {
    assert Thread.holdsLock(lock);
    if (!ended) {
      return;
    }

    var error =
        new IllegalStateException(
            "a transaction cannot be used after its function returns;"
                + " join its futures and threads, and consume its streams, inside the function");
    if (!lateUseLogged) {
      // A future that nothing waits for would swallow the exception.
      lateUseLogged = true;
      LOG.log(System.Logger.Level.WARNING, "a call on an ended transaction was rejected", error);
    }
    throw error;
  }
}
