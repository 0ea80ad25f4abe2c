package io.github.kvstore.client;

import io.github.kvstore.v1.DisableHistoryRequest;
import io.github.kvstore.v1.DisableHistoryResponse;
import io.github.kvstore.v1.EnableHistoryRequest;
import io.github.kvstore.v1.EnableHistoryResponse;
import io.github.kvstore.v1.GetVersionRequest;
import io.github.kvstore.v1.HistoryServiceGrpc;
import io.github.kvstore.v1.ListHistoryPoliciesRequest;
import io.github.kvstore.v1.PastStateServiceGrpc;
import io.github.kvstore.v1.PlanRollbackRequest;
import io.github.kvstore.v1.PlanRollbackResponse;
import io.github.kvstore.v1.PurgeHistoryRequest;
import io.github.kvstore.v1.PurgeHistoryResponse;
import io.github.kvstore.v1.ReadAtRequest;
import io.github.kvstore.v1.RollbackRequest;
import java.time.Instant;
import java.util.List;
import java.util.Optional;

/** Builds the calls of HistoryService. */
final class HistoryCalls {
  private static final System.Logger LOG = System.getLogger(KvClient.class.getName());

  private HistoryCalls() {}

  static boolean isWrite(Object request) {
    return request instanceof EnableHistoryRequest
        || request instanceof DisableHistoryRequest
        || request instanceof RollbackRequest
        || request instanceof PurgeHistoryRequest;
  }

  static Call<?, ?, HistoryPolicy> enable(String prefix, HistoryLimits limits) {
    return enable(limits.request.toBuilder().setPrefix(Checks.prefix(prefix)));
  }

  private static Call<?, ?, HistoryPolicy> enable(EnableHistoryRequest.Builder request) {
    return Call.of(
        HistoryServiceGrpc.getEnableHistoryMethod(), request.build(), HistoryCalls::enabled);
  }

  static Call<?, ?, HistoryPolicy> enablePattern(
      String pattern, String delimiter, HistoryLimits limits) {
    return enable(
        limits.request.toBuilder()
            .setPattern(Checks.pattern(pattern))
            .setDelimiter(Checks.text("INVALID_REQUEST", "the delimiter", delimiter)));
  }

  private static HistoryPolicy enabled(EnableHistoryResponse response) {
    var policy = new HistoryPolicy(response.getPolicy());
    if (!response.getWarning().isEmpty()) {
      LOG.log(
          System.Logger.Level.WARNING,
          "history policy " + policy.prefix() + ": " + response.getWarning());
    }
    return policy;
  }

  static Call<?, ?, Boolean> disable(String prefix) {
    return disable(DisableHistoryRequest.newBuilder().setPrefix(Checks.prefix(prefix)));
  }

  private static Call<?, ?, Boolean> disable(DisableHistoryRequest.Builder request) {
    return Call.of(
        HistoryServiceGrpc.getDisableHistoryMethod(),
        request.build(),
        DisableHistoryResponse::getDisabled);
  }

  static Call<?, ?, Boolean> disablePattern(String pattern) {
    return disable(DisableHistoryRequest.newBuilder().setPattern(Checks.pattern(pattern)));
  }

  static Call<?, ?, List<HistoryPolicy>> policies() {
    return Call.of(
        HistoryServiceGrpc.getListHistoryPoliciesMethod(),
        ListHistoryPoliciesRequest.getDefaultInstance(),
        response -> response.getPoliciesList().stream().map(HistoryPolicy::new).toList());
  }

  static Call<?, ?, Optional<KeyVersion>> getVersion(String key, long version, Json json) {
    var request =
        GetVersionRequest.newBuilder().setKey(Checks.key(key)).setVersion(Checks.version(version));
    return Call.optional(
        HistoryServiceGrpc.getGetVersionMethod(),
        request.build(),
        response -> new KeyVersion(response.getVersion(), json),
        "KEY_NOT_FOUND");
  }

  static Call<?, ?, Optional<Entry>> getAt(String key, Instant time, Json json) {
    var request =
        ReadAtRequest.newBuilder().setKey(Checks.key(key)).setTimeMs(Checks.unixMillis(time));
    return Call.of(
        PastStateServiceGrpc.getReadAtMethod(),
        request.build(),
        response -> PastCursor.entriesOf(response, json).stream().findFirst());
  }

  static Call<?, ?, Long> rollback(String key, long toVersion, RollbackOptions options) {
    if (toVersion < 1) {
      throw Errors.invalid(
          "INVALID_VERSION",
          "toVersion is " + toVersion + "; pass a version from the key's history, or use delete");
    }

    RollbackRequest.Builder request = rollbackRequest(options.write);
    var step = request.addStepsBuilder().setKey(Checks.key(key)).setToVersion(toVersion);
    step.setIfVersion(options.write.ifVersion.forKey(key));
    if (options.ttl != null) {
      step.setTtl(options.ttl);
    }

    return Call.of(
        HistoryServiceGrpc.getRollbackMethod(),
        request.build(),
        response -> response.getVersions(0));
  }

  static Call<?, ?, PlanRollbackResponse> planPage(String prefix, Instant time, String token) {
    var request =
        PlanRollbackRequest.newBuilder()
            .setPrefix(Checks.prefix(prefix))
            .setTimeMs(Checks.unixMillis(time))
            .setPageToken(token);
    return Call.of(HistoryServiceGrpc.getPlanRollbackMethod(), request.build(), page -> page);
  }

  /** The result is the number of restored keys. */
  static Call<?, ?, Integer> rollbackPage(List<RollbackStep> page, WriteOptions options) {
    RollbackRequest.Builder request = rollbackRequest(options);
    page.forEach(step -> request.addSteps(step.message));
    return Call.of(
        HistoryServiceGrpc.getRollbackMethod(), request.build(), response -> page.size());
  }

  private static RollbackRequest.Builder rollbackRequest(WriteOptions options) {
    var request = RollbackRequest.newBuilder().setRequestId(Checks.requestId(options.requestId));
    return options.comment == null ? request : request.setComment(options.comment);
  }

  static Call<?, ?, Integer> purge(String key) {
    return Call.of(
        HistoryServiceGrpc.getPurgeHistoryMethod(),
        PurgeHistoryRequest.newBuilder().setKey(Checks.key(key)).build(),
        PurgeHistoryResponse::getPurged);
  }

  static Call<?, ?, PurgeHistoryResponse> purgePage(String prefix, String token) {
    var request =
        PurgeHistoryRequest.newBuilder().setPrefix(Checks.prefix(prefix)).setPageToken(token);
    return Call.of(HistoryServiceGrpc.getPurgeHistoryMethod(), request.build(), page -> page);
  }
}
