package io.github.kvstore.client;

/** Handles the jobs of a {@link Worker}. A job can be delivered more than once. */
@FunctionalInterface
public interface JobHandler {
  /**
   * Handles a job, and returns only when the work is complete. The thread is interrupted if the
   * claim is lost.
   *
   * @throws Exception to fail the job, which returns after its backoff unless the exception or one
   *     of its causes is a {@link PermanentJobException}
   */
  void handle(Job job) throws Exception;
}
