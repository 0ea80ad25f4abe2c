package io.github.kvstore.spring;

import java.util.HashSet;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import org.apache.commons.logging.Log;

/** Warns about each topic once per interval, and logs the repetitions at debug level. */
final class ThrottledLog {
  private static final long INTERVAL_NANOS = TimeUnit.MINUTES.toNanos(10);
  private static final int MAX_TOPICS = 20;

  private final Log log;
  private final Set<String> topics = new HashSet<>();
  private long intervalStart = System.nanoTime();

  ThrottledLog(Log log) {
    this.log = log;
  }

  void warn(String topic, String message) {
    if (isNew(topic)) {
      log.warn(message);
    } else {
      log.debug(message);
    }
  }

  private synchronized boolean isNew(String topic) {
    long now = System.nanoTime();
    if (now - intervalStart >= INTERVAL_NANOS) {
      topics.clear();
      intervalStart = now;
    }
    return topics.size() < MAX_TOPICS && topics.add(topic);
  }
}
