package io.github.kvstore.conformance;

import static io.github.kvstore.conformance.Steps.await;
import static io.github.kvstore.conformance.Steps.drain;
import static io.github.kvstore.conformance.Steps.pages;

import com.fasterxml.jackson.databind.JsonNode;
import io.github.kvstore.client.ApplyRollbackOptions;
import io.github.kvstore.client.AsyncKvClient;
import io.github.kvstore.client.Entry;
import io.github.kvstore.client.HistoryLimits;
import io.github.kvstore.client.HistoryOptions;
import io.github.kvstore.client.HistoryPolicy;
import io.github.kvstore.client.KeyRange;
import io.github.kvstore.client.KeyVersion;
import io.github.kvstore.client.KvClient;
import io.github.kvstore.client.RangeAtOptions;
import io.github.kvstore.client.RollbackOptions;
import io.github.kvstore.client.RollbackPlan;
import io.github.kvstore.client.RollbackStep;
import java.time.Instant;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;

/** Performs the suite's history steps, with blocking calls or with futures. */
final class HistorySteps {
  private final KvClient client;
  private final AsyncKvClient async;
  private final boolean blocking;

  HistorySteps(KvClient client, boolean blocking) {
    this.client = client;
    this.async = client.async();
    this.blocking = blocking;
  }

  Map<String, ?> perform(String op, Fields step) {
    return switch (op) {
      case "enable_history" -> policyFields(enable(step));
      case "disable_history" -> Map.of("disabled", disable(step));
      case "list_policies" ->
          findPolicy(step.text("prefix")).map(HistorySteps::policyFields).orElse(Results.MISSING);
      case "list_versions" -> {
        var items = versions(step).stream().map(HistorySteps::versionFields).toList();
        yield Map.of("items", items, "count", items.size());
      }
      case "get_version" ->
          getVersion(step.text("key"), step.number("version"))
              .map(HistorySteps::versionFields)
              .orElse(Results.MISSING);
      case "get_at" -> Results.found(getAt(step.text("key"), time(step)));
      case "range_at" -> Results.entries(rangeAt(step));
      case "rollback" -> Map.of("version", rollback(step));
      case "rollback_prefix" -> rollbackPrefix(step);
      case "purge_history" -> Map.of("purged", purge(step));
      default -> throw new AssertionError("unknown step " + op);
    };
  }

  private HistoryPolicy enable(Fields step) {
    var limits = HistoryLimits.defaults();
    limits = step.apply(limits, "versions", JsonNode::intValue, HistoryLimits::withVersions);
    limits = step.apply(limits, "keep", Arguments::seconds, HistoryLimits::withKeep);
    limits = step.apply(limits, "grace", Arguments::seconds, HistoryLimits::withGrace);

    if (step.has("prefix")) {
      String prefix = step.text("prefix");
      return blocking
          ? client.enableHistory(prefix, limits)
          : await(async.enableHistory(prefix, limits));
    }

    String pattern = step.text("pattern");
    if (!step.has("delimiter")) {
      return blocking
          ? client.enableHistoryPattern(pattern, limits)
          : await(async.enableHistoryPattern(pattern, limits));
    }
    String delimiter = step.text("delimiter");
    return blocking
        ? client.enableHistoryPattern(pattern, delimiter, limits)
        : await(async.enableHistoryPattern(pattern, delimiter, limits));
  }

  private boolean disable(Fields step) {
    if (step.has("prefix")) {
      String prefix = step.text("prefix");
      return blocking ? client.disableHistory(prefix) : await(async.disableHistory(prefix));
    }
    String pattern = step.text("pattern");
    return blocking
        ? client.disableHistoryPattern(pattern)
        : await(async.disableHistoryPattern(pattern));
  }

  private Optional<HistoryPolicy> findPolicy(String prefix) {
    var policies = blocking ? client.historyPolicies() : await(async.historyPolicies());
    return policies.stream().filter(policy -> policy.prefix().equals(prefix)).findFirst();
  }

  private List<KeyVersion> versions(Fields step) {
    var options = HistoryOptions.defaults();
    options = step.flag("deleted_only") ? options.withDeletedOnly() : options;
    options = step.apply(options, "page_size", JsonNode::intValue, HistoryOptions::withPageSize);

    if (step.has("key")) {
      String key = step.text("key");
      return blocking ? drain(client.history(key, options)) : pages(async.history(key, options));
    }
    String prefix = step.text("prefix");
    return blocking
        ? drain(client.historyPrefix(prefix, options))
        : pages(async.historyPrefix(prefix, options));
  }

  private Optional<KeyVersion> getVersion(String key, long version) {
    return blocking ? client.getVersion(key, version) : await(async.getVersion(key, version));
  }

  private Optional<Entry> getAt(String key, Instant time) {
    return blocking ? client.getAt(key, time) : await(async.getAt(key, time));
  }

  private List<Entry> rangeAt(Fields step) {
    KeyRange range = Arguments.keyRange(step);
    Instant time = time(step);
    var options = RangeAtOptions.defaults();
    options = step.flag("keys_only") ? options.withKeysOnly() : options;
    options = step.apply(options, "page_size", JsonNode::intValue, RangeAtOptions::withPageSize);

    return blocking
        ? drain(client.rangeAt(range, time, options))
        : pages(async.rangeAt(range, time, options));
  }

  private long rollback(Fields step) {
    String key = step.text("key");
    long version = step.number("to_version");
    var options = RollbackOptions.ifVersion(step.number("if_version"));
    options = step.apply(options, "ttl", Arguments::seconds, RollbackOptions::withTtl);

    return blocking
        ? client.rollback(key, version, options)
        : await(async.rollback(key, version, options));
  }

  private Map<String, ?> rollbackPrefix(Fields step) {
    String prefix = step.text("prefix");
    Instant time = time(step);
    boolean isDryRun = step.flag("dry_run");
    var options = ApplyRollbackOptions.defaults();
    options = step.flag("skip_unreachable") ? options.withSkipUnreachable() : options;

    RollbackPlan plan =
        blocking ? client.planRollback(prefix, time) : await(async.planRollback(prefix, time));
    Map<String, Object> fields = new HashMap<>();
    fields.put(
        "steps",
        plan.pages().stream().flatMap(List::stream).map(HistorySteps::stepFields).toList());
    fields.put("unreachable_keys", plan.unreachableKeys());
    fields.put("approximate", plan.approximate());

    if (!isDryRun) {
      int restored =
          blocking
              ? client.applyRollback(plan, options)
              : await(async.applyRollback(plan, options));
      fields.put("restored", restored);
    }
    return fields;
  }

  private long purge(Fields step) {
    if (step.has("key")) {
      String key = step.text("key");
      return blocking ? client.purgeHistory(key) : await(async.purgeHistory(key));
    }
    String prefix = step.text("prefix");
    return blocking ? client.purgeHistoryPrefix(prefix) : await(async.purgeHistoryPrefix(prefix));
  }

  private static Instant time(Fields step) {
    return Instant.ofEpochMilli(step.number("time_ms"));
  }

  private static Map<String, Object> policyFields(HistoryPolicy policy) {
    Map<String, Object> fields = new HashMap<>();
    fields.put("prefix", policy.prefix());
    fields.put("delimiter", policy.delimiter());
    fields.put("versions", policy.versions());
    fields.put("keep", policy.keep().toSeconds());
    fields.put("ready", policy.ready());

    policy.pattern().ifPresent(pattern -> fields.put("pattern", pattern));
    policy.earliest().ifPresent(time -> fields.put("earliest_ms", time.toEpochMilli()));
    policy
        .consistentSince()
        .ifPresent(time -> fields.put("consistent_since_ms", time.toEpochMilli()));
    policy.graceUntil().ifPresent(time -> fields.put("grace_until_ms", time.toEpochMilli()));
    return fields;
  }

  private static Map<String, Object> versionFields(KeyVersion version) {
    Map<String, Object> fields =
        new HashMap<>(version.entry().map(Results::entry).orElse(Map.of()));
    fields.put("key", version.key());
    fields.put("version", version.version());
    fields.put("deleted", version.entry().isEmpty());
    fields.put("operation", version.operation().name().toLowerCase(Locale.ROOT));
    fields.put("time_ms", version.time().toEpochMilli());
    fields.put("truncated", version.truncated());

    version.previousVersion().ifPresent(previous -> fields.put("previous_version", previous));
    version.restoredVersion().ifPresent(restored -> fields.put("restored_version", restored));
    version.touchedTtl().ifPresent(ttl -> fields.put("touched_ttl", ttl.toSeconds()));
    return fields;
  }

  private static Map<String, Object> stepFields(RollbackStep step) {
    Map<String, Object> fields = new HashMap<>();
    fields.put("key", step.key());
    fields.put("to_version", step.toVersion());
    fields.put("if_version", step.ifVersion());
    step.ttl().filter(ttl -> !ttl.isZero()).ifPresent(ttl -> fields.put("ttl", ttl.toSeconds()));
    return fields;
  }
}
