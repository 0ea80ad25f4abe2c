package io.github.kvstore.client;

import io.github.kvstore.v1.Item;
import io.github.kvstore.v1.KvServiceGrpc;
import io.github.kvstore.v1.Operation;
import io.github.kvstore.v1.PutOperation;
import io.github.kvstore.v1.TxnRequest;
import io.github.kvstore.v1.TxnResponse;
import io.grpc.Status.Code;
import java.time.Duration;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CancellationException;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.function.BooleanSupplier;
import java.util.function.Function;
import java.util.function.Supplier;

/**
 * One run of an optimistic transaction; see {@link KvClient#transact}. Reads record their versions,
 * and writes are buffered until the commit. Not thread-safe.
 */
public final class Transaction {
  private static final long FIRST_BACKOFF = TimeUnit.MILLISECONDS.toNanos(5);
  private static final long MAX_BACKOFF = TimeUnit.MILLISECONDS.toNanos(500);

  private final Transport transport;
  private final long deadline;
  private final Map<String, Optional<Entry>> reads = new LinkedHashMap<>();
  private final Map<String, Operation> writes = new LinkedHashMap<>();
  private KvException failure; // Fails the transaction even if the function catches it.
  private boolean ended;

  private Transaction(Transport transport, long deadline) {
    this.transport = transport;
    this.deadline = deadline;
  }

  /** Reads a key. A value that this transaction wrote has version 0. */
  public Optional<Entry> get(String key) {
    checkOpen();
    Operation written = writes.get(key);
    if (written != null) {
      return written.hasPut() ? Optional.of(entryOf(written.getPut())) : Optional.empty();
    }
    try {
      return reads.computeIfAbsent(
          key, k -> execute(transport.calls().get(k, GetOptions.defaults(), entry -> entry)));
    } catch (KvException e) {
      failure = e;
      throw e;
    }
  }

  /** Reads and decodes a document. */
  public <T> Optional<T> get(String key, Class<T> type) {
    return get(key).map(entry -> entry.value(type));
  }

  /** Stores a value as JSON on commit. */
  public void put(String key, Object value) {
    put(key, value, PutOptions.defaults());
  }

  /** Like {@link #put(String, Object)}, with options. */
  public void put(String key, Object value, PutOptions options) {
    write(key, () -> Op.put(key, value, options));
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

  static <T> T run(
      Transport transport,
      Duration timeout,
      Function<Transaction, T> function,
      BooleanSupplier cancelled) {
    long deadline = System.nanoTime() + timeout.toNanos();
    for (long window = FIRST_BACKOFF; ; window = Math.min(2 * window, MAX_BACKOFF)) {
      var transaction = new Transaction(transport, deadline);
      T result = null;
      RuntimeException thrown = null;
      try {
        result = function.apply(transaction);
      } catch (RuntimeException e) {
        // Inconsistent reads may have caused the exception, so the reads are still validated.
        thrown = e;
        transaction.writes.clear();
      } finally {
        transaction.ended = true;
      }
      if (transaction.failure != null) {
        throw thrown != null ? thrown : transaction.failure;
      }
      if (cancelled.getAsBoolean()) {
        throw new CancellationException();
      }
      if (transaction.commit()) {
        if (thrown != null) {
          throw thrown;
        }
        return result;
      }
      backOff(window, deadline);
    }
  }

  private static void backOff(long window, long deadline) {
    long delay = ThreadLocalRandom.current().nextLong(window);
    if (deadline - System.nanoTime() <= delay) {
      throw new VersionMismatchException(
          Code.ABORTED,
          "VERSION_MISMATCH",
          "the transaction kept conflicting until its deadline; nothing was written",
          Map.of());
    }
    try {
      TimeUnit.NANOSECONDS.sleep(delay);
    } catch (InterruptedException e) {
      throw Errors.interrupted();
    }
  }

  /** Returns false on a conflict. */
  private boolean commit() {
    if (writes.isEmpty() && reads.size() < 2) {
      return true; // A single read is consistent without validation.
    }
    var request =
        TxnRequest.newBuilder()
            .addAllOperations(writes.values())
            .setRequestId(Checks.requestId(null));
    reads.forEach(
        (key, entry) ->
            request
                .addConditionsBuilder()
                .setKey(key)
                .setVersion(entry.map(Entry::version).orElse(0L)));
    return execute(
        Call.of(KvServiceGrpc.getTxnMethod(), request.build(), TxnResponse::getSucceeded));
  }

  private void write(String key, Supplier<Op> op) {
    checkOpen();
    try {
      writes.merge(key, op.get().toProto(transport.json()), Transaction::overwrite);
    } catch (KvException e) {
      failure = e;
      throw e;
    }
  }

  /** Only a key's last write is sent, so "keep the TTL" must inherit from the earlier write. */
  private static Operation overwrite(Operation earlier, Operation later) {
    PutOperation put = later.getPut();
    if (!put.getKeepTtl() || put.hasTtl() || put.hasLease()) {
      return later;
    }
    return Operation.newBuilder()
        .setPut(
            earlier.getPut().toBuilder().mergeFrom(put).setKeepTtl(earlier.getPut().getKeepTtl()))
        .build();
  }

  private Entry entryOf(PutOperation put) {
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
    return new Entry(item.build(), transport.json());
  }

  private <T> T execute(Call<?, ?, T> call) {
    return transport.execute(call, Duration.ofNanos(deadline - System.nanoTime()));
  }

  private void checkOpen() {
    if (ended) {
      throw new IllegalStateException("a transaction cannot be used after its function returns");
    }
  }
}
