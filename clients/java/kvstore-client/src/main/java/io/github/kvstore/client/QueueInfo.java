package io.github.kvstore.client;

import io.github.kvstore.v1.Queue;
import java.time.Duration;

/**
 * The size of a queue. The counts are read one after the other, and each stops at 1,000,000.
 *
 * @param name the queue's name
 * @param due the jobs that wait for a worker
 * @param claimed the jobs that workers have claimed
 * @param delayed the jobs that wait for their delay or backoff
 * @param dead the dead letters
 * @param oldestDue how long the oldest due job has been due, or zero if there is none
 */
public record QueueInfo(
    String name, int due, int claimed, int delayed, int dead, Duration oldestDue) {
  static QueueInfo of(Queue queue) {
    return new QueueInfo(
        queue.getName(),
        queue.getDue(),
        queue.getClaimed(),
        queue.getDelayed(),
        queue.getDead(),
        Duration.ofMillis(Math.round(queue.getOldestDueSeconds() * 1000)));
  }
}
