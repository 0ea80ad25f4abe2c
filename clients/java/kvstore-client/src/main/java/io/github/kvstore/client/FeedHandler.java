package io.github.kvstore.client;

/** Handles the batches of a {@link FeedConsumer}. A batch can be delivered more than once. */
@FunctionalInterface
public interface FeedHandler {
  /**
   * Handles a batch, and returns only when the work is complete. The thread is interrupted if the
   * consumer's lease is lost.
   *
   * @throws Exception to end the consumer without acknowledging the batch
   */
  void handle(FeedBatch batch) throws Exception;
}
