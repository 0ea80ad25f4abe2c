package io.github.kvstore.spring;

import java.util.concurrent.Executor;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;
import org.springframework.scheduling.concurrent.CustomizableThreadFactory;

/**
 * Runs the continuations of asynchronous lookups with the application's class loader. Spring chains
 * the cached method and a put to a lookup, and both may block, so the common pool is unsuitable.
 */
final class CacheExecutor implements Executor {
  private static final int MAX_THREADS = 256;

  private final ClassLoader loader;
  private final Executor pool;

  CacheExecutor(ClassLoader loader) {
    this.loader = loader;

    var threads = new CustomizableThreadFactory("kvstore-cache-");
    threads.setDaemon(true);
    // A queue could deadlock cached methods that wait for each other, so the client's executor
    // takes any overflow. Idle threads exit, so the pool needs no shutdown.
    this.pool =
        new ThreadPoolExecutor(
            0,
            MAX_THREADS,
            10,
            TimeUnit.SECONDS,
            new SynchronousQueue<>(),
            threads,
            new ThreadPoolExecutor.CallerRunsPolicy());
  }

  @Override
  public void execute(Runnable task) {
    pool.execute(() ->
        withLoader(() -> {
          task.run();
          return null;
        }));
  }

  /** Runs a task on the current thread, with the application's class loader. */
  <T> T withLoader(Supplier<T> task) {
    Thread thread = Thread.currentThread();
    ClassLoader previous = thread.getContextClassLoader();
    thread.setContextClassLoader(loader);
    try {
      return task.get();
    } finally {
      thread.setContextClassLoader(previous);
    }
  }
}
