package io.github.kvstore.client;

import io.github.kvstore.v1.PipelinedResult;

/** A call on a {@link CallStream}. No method may block. */
interface StreamedCall {
  Call<?, ?, ?> call();

  CallHook.Trace trace();

  /** Returns the remaining time, or 0 for the node's default timeout. */
  int timeoutMillis();

  /** Returns whether the caller no longer waits, so that the call need not be sent. */
  boolean isAbandoned();

  void onResult(PipelinedResult result);
}
