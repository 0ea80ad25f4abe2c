package io.github.kvstore.conformance;

import io.github.kvstore.client.KvException;
import io.github.kvstore.client.Transaction;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;

/** Makes the mistakes of the step {@code misuse_transaction}. */
final class TransactionMistakes {
  interface Runner {
    Object transact(Function<Transaction, Object> function);
  }

  private static final ThreadLocal<Runnable> PAUSE = ThreadLocal.withInitial(() -> () -> {});

  private TransactionMistakes() {}

  /** A call listener, which keeps a read pending because it runs before the read returns. */
  static void pauseCall(String operation, Duration duration, KvException error) {
    PAUSE.get().run();
  }

  static boolean isRejected(Fields step, Runner runner) {
    String mistake = step.text("mistake");
    String key = step.text("key");
    String other = step.text("other_key");

    var resume = new CompletableFuture<Void>();
    Function<Transaction, Object> write =
        tx -> {
          tx.put(key, 1);
          return tx;
        };

    try {
      switch (mistake) {
        case "pending_read" ->
            runner.transact(tx -> {
              startRead(tx, other, resume);
              return write.apply(tx);
            });
        case "deferred_body" -> runner.transact(tx -> resume.thenApply(_ -> write.apply(tx)));
        case "late_read" -> ((Transaction) runner.transact(write)).get(other);
        case "late_write" -> ((Transaction) runner.transact(write)).put(other, 1);
        default -> throw new AssertionError("unknown mistake " + mistake);
      }
      return false;
    } catch (IllegalStateException e) {
      return e.getMessage()
          .contains(mistake.startsWith("late") ? "after its function" : "nothing was written");
    } finally {
      resume.complete(null);
    }
  }

  private static void startRead(Transaction tx, String key, CompletableFuture<Void> resume) {
    var pending = new CompletableFuture<Void>();
    Runnable task =
        () -> {
          PAUSE.set(() -> {
            pending.complete(null);
            resume.join();
          });
          tx.put(key, tx.get(key, Integer.class).orElse(0) + 1);
        };

    CompletableFuture.anyOf(pending, Steps.inNewThread(task)).join();
  }
}
