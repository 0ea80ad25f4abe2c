package io.github.kvstore.client;

import io.github.kvstore.v1.ClaimJobsResponse;
import io.github.kvstore.v1.FailJobRequest;
import io.github.kvstore.v1.FailJobResponse;
import io.github.kvstore.v1.KvServiceGrpc;
import io.github.kvstore.v1.ListQueuesRequest;
import io.github.kvstore.v1.QueueServiceGrpc;
import io.github.kvstore.v1.RenewClaimsRequest;
import io.github.kvstore.v1.RenewClaimsResponse;
import io.github.kvstore.v1.RetryDeadJobsRequest;
import java.time.Duration;
import java.util.Collection;
import java.util.List;

/** Builds the queue requests and converts their responses. */
final class QueueCalls {
  /** The most jobs that one call can claim or renew. */
  static final int MAX_CLAIMS = 100;

  /** The server keeps this many bytes of an error, so further characters need not be sent. */
  private static final int MAX_ERROR_LENGTH = 512;

  private QueueCalls() {}

  /** Claims do not count, because the jobs of a lost response return when their claims expire. */
  static boolean isWrite(Object request) {
    return request instanceof FailJobRequest || request instanceof RetryDeadJobsRequest;
  }

  static String name(String queue) {
    return Checks.text("INVALID_REQUEST", "the queue's name", queue);
  }

  static String claim(String claim) {
    return Checks.text("INVALID_TOKEN", "the claim", claim);
  }

  static Call<?, ?, String> enqueue(String queue, Object value, EnqueueOptions options, Json json) {
    Txn txn =
        Txn.create()
            .then(Op.enqueue(queue, value, options.withoutRequestId()))
            .withRequestId(Checks.requestId(options.requestId));
    return Call.of(
        KvServiceGrpc.getTxnMethod(),
        txn.toProto(json),
        response -> response.getResults(0).getEnqueue().getId());
  }

  static Call<?, ClaimJobsResponse, List<Job>> claimJobs(
      String queue, ClaimOptions options, Json json) {
    return Call.of(
        QueueServiceGrpc.getClaimJobsMethod(),
        options.request.toBuilder().setQueue(name(queue)).build(),
        response -> response.getJobsList().stream().map(job -> new Job(job, json)).toList());
  }

  /** A null TTL selects the server's default. */
  static Call<?, RenewClaimsResponse, List<String>> renew(Collection<String> claims, Duration ttl) {
    var request = RenewClaimsRequest.newBuilder();
    claims.forEach(claim -> request.addClaims(claim(claim)));
    if (ttl != null) {
      request.setTtl(Checks.ttlSeconds(ttl));
    }
    return Call.of(
        QueueServiceGrpc.getRenewClaimsMethod(),
        request.build(),
        response -> List.copyOf(response.getLostList()));
  }

  static Call<?, ?, Boolean> fail(String claim, String error, boolean permanent) {
    var request =
        FailJobRequest.newBuilder()
            .setClaim(claim(claim))
            .setError(error.substring(0, Math.min(error.length(), MAX_ERROR_LENGTH)))
            .setPermanent(permanent);
    return Call.of(QueueServiceGrpc.getFailJobMethod(), request.build(), FailJobResponse::getDead);
  }

  /** Without ids, the call selects all dead letters. */
  static Call<?, ?, PartialResult<Long>> retryDead(
      String queue, List<String> ids, String pageToken) {
    var request =
        RetryDeadJobsRequest.newBuilder()
            .setQueue(name(queue))
            .addAllIds(ids)
            .setPageToken(pageToken);
    return Call.of(
        QueueServiceGrpc.getRetryDeadJobsMethod(),
        request.build(),
        page ->
            new PartialResult<>(
                Integer.toUnsignedLong(page.getRetried()), page.getNextPageToken()));
  }

  static Call<?, ?, QueueInfo> get(String queue) {
    if (name(queue).isEmpty()) {
      throw Errors.invalid(
          "INVALID_REQUEST", "the queue's name is empty; use listQueues to count all queues");
    }
    return Call.of(
        QueueServiceGrpc.getListQueuesMethod(),
        ListQueuesRequest.newBuilder().setQueue(queue).build(),
        response -> QueueInfo.of(response.getQueues(0)));
  }

  /** Returns the queues that start at a page token. */
  static PageCursor<QueueInfo> list(String pageToken) {
    var request = ListQueuesRequest.newBuilder().setPageToken(pageToken).build();
    return client ->
        Call.of(
            QueueServiceGrpc.getListQueuesMethod(),
            request,
            page ->
                new Page<>(
                    page.getQueuesList().stream().map(QueueInfo::of).toList(),
                    client,
                    page.getNextPageToken().isEmpty() ? null : list(page.getNextPageToken())));
  }
}
