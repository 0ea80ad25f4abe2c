package io.github.kvstore.client;

import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;

/** The daemon threads that all clients share. Idle threads exit, so nothing needs a shutdown. */
final class Threads {
  private static final String TIMER_PREFIX = "kvstore-timer-";

  /** gRPC identifies its shared event loops only by their names. */
  private static final String EVENT_LOOP_PREFIX = "grpc-default-worker-ELG-";

  private static final ThreadLocal<Boolean> DELIVERS_RESPONSES =
      ThreadLocal.withInitial(() -> false);

  /** Grows on demand, so that a blocked callback never delays another call. */
  static final Executor POOL = Executors.newCachedThreadPool(daemons("kvstore-worker-"));

  private static final ScheduledThreadPoolExecutor TIMER =
      new ScheduledThreadPoolExecutor(1, daemons(TIMER_PREFIX));

  static {
    TIMER.setRemoveOnCancelPolicy(true);
    TIMER.setKeepAliveTime(10, TimeUnit.SECONDS);
    TIMER.allowCoreThreadTimeOut(true);
  }

  private Threads() {}

  /** Runs a task, which must not block, after a delay. */
  static Future<?> schedule(Runnable task, long nanos) {
    return TIMER.schedule(task, nanos, TimeUnit.NANOSECONDS);
  }

  /** Records that this thread serves one of our connections. Other event loops may block. */
  static void markResponseThread() {
    DELIVERS_RESPONSES.set(true);
  }

  /** Rejects a wait on a thread that delivers responses and timeouts, which could never end. */
  static void checkMayBlock() {
    String name = Thread.currentThread().getName();
    boolean isOwnEventLoop = name.startsWith(EVENT_LOOP_PREFIX) && DELIVERS_RESPONSES.get();
    if (isOwnEventLoop || name.startsWith(TIMER_PREFIX)) {
      throw new IllegalStateException(
          "a blocking call would deadlock the network thread "
              + name
              + "; use the asynchronous API, or an executor that runs tasks on its own threads");
    }
  }

  private static ThreadFactory daemons(String prefix) {
    var count = new AtomicInteger();
    return task -> {
      var thread = new Thread(task, prefix + count.incrementAndGet());
      thread.setDaemon(true);
      return thread;
    };
  }
}
