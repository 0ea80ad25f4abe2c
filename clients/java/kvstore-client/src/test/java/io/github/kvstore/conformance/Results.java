package io.github.kvstore.conformance;

import io.github.kvstore.client.AggregateGroup;
import io.github.kvstore.client.Entry;
import io.github.kvstore.client.FieldTotals;
import io.github.kvstore.client.FolderItem;
import io.github.kvstore.client.IndexInfo;
import io.github.kvstore.client.LeaseInfo;
import io.github.kvstore.client.OpResult;
import io.github.kvstore.client.QueryPlan;
import io.github.kvstore.client.TxnResult;
import io.github.kvstore.v1.StatsResponse;
import java.time.Instant;
import java.util.Base64;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;

/** Converts the client's results to the suite's field names. */
final class Results {
  static final Map<String, Object> MISSING = Map.of("missing", true);

  private Results() {}

  static Map<String, Object> found(Optional<Entry> entry) {
    return entry.map(Results::entry).orElse(MISSING);
  }

  static Map<String, Object> entries(List<Entry> entries) {
    return Map.of("items", entries.stream().map(Results::entry).toList(), "count", entries.size());
  }

  static Map<String, Object> folder(List<FolderItem> items) {
    var fields = new HashMap<>(entries(items.stream().flatMap(i -> i.entry().stream()).toList()));
    fields.put(
        "prefixes", items.stream().filter(i -> i.entry().isEmpty()).map(FolderItem::name).toList());
    return fields;
  }

  static Map<String, Object> lease(Optional<LeaseInfo> found) {
    if (found.isEmpty()) {
      return MISSING;
    }
    LeaseInfo lease = found.get();
    return Map.of(
        "granted_ttl", lease.grantedTtl().toSeconds(),
        "ttl", lease.ttl().toSeconds(),
        "keys", lease.keys(),
        "more_keys", lease.moreKeys());
  }

  static Map<String, Object> indexStats(Optional<IndexInfo> found) {
    if (found.isEmpty()) {
      return MISSING;
    }

    IndexInfo stats = found.get();
    var fields = new HashMap<>(index(stats));
    fields.put("pattern", stats.pattern().orElse(""));
    fields.put("size_bytes", stats.sizeBytes().isPresent() ? stats.sizeBytes().getAsLong() : null);
    fields.put("reads", stats.reads().isPresent() ? stats.reads().getAsLong() : null);
    fields.put("last_read_ms", stats.lastRead().map(Instant::toEpochMilli).orElse(null));
    return fields;
  }

  static Map<String, Object> index(IndexInfo index) {
    return Map.of(
        "name", index.name(),
        "prefix", index.prefix(),
        "fields", index.fields(),
        "segments", index.segments(),
        "delimiter", index.delimiter(),
        "ready", index.ready(),
        "documents_backfilled", index.documentsBackfilled());
  }

  static Map<String, Object> plan(QueryPlan plan) {
    return Map.of(
        "indexes", plan.indexes(),
        "shards_read", plan.shardsRead(),
        "shards_scanned", plan.shardsScanned(),
        "scan_reason", plan.scanReason(),
        "rows_examined", plan.rowsExamined(),
        "entries_examined", plan.entriesExamined(),
        "rows_skipped", plan.rowsSkipped(),
        "advice", plan.advice().orElse(""));
  }

  static Map<String, Object> group(AggregateGroup group) {
    Map<String, Object> byPointer = new HashMap<>();
    group.fields().forEach((pointer, each) -> byPointer.put(pointer, totals(each)));

    var fields = new HashMap<String, Object>(Map.of("count", group.count(), "fields", byPointer));
    group.text().ifPresent(text -> fields.put("value", text));
    return fields;
  }

  private static Map<String, Object> totals(FieldTotals totals) {
    var fields =
        new HashMap<String, Object>(Map.of("count", totals.count(), "skipped", totals.skipped()));
    totals.sum().ifPresent(sum -> fields.put("sum", sum.toPlainString()));
    totals.average().ifPresent(average -> fields.put("average", average.toPlainString()));
    totals.min().ifPresent(min -> fields.put("minimum", min.toPlainString()));
    totals.max().ifPresent(max -> fields.put("maximum", max.toPlainString()));
    totals.earliest().ifPresent(time -> fields.put("minimum", '"' + time + '"'));
    totals.latest().ifPresent(time -> fields.put("maximum", '"' + time + '"'));
    return fields;
  }

  static Map<String, Object> txn(TxnResult result) {
    return Map.of(
        "succeeded", result.succeeded(),
        "failed_conditions", result.failedConditions(),
        "results", result.results().stream().map(Results::operation).toList());
  }

  static Map<String, Object> stats(StatsResponse stats) {
    return Map.of(
        "keys", stats.getKeys(),
        "bytes", stats.getBytes(),
        "uptime_seconds", stats.getUptimeSeconds());
  }

  private static Map<String, Object> operation(OpResult result) {
    if (result.entry().isPresent()) {
      return entry(result.entry().get());
    }
    return Map.of(
        "version", result.version(),
        "deleted", result.deleted(),
        "sum", result.sum(),
        "missing", result.version() == 0);
  }

  static Map<String, Object> entry(Entry entry) {
    Map<String, Object> fields = new HashMap<>();
    fields.put("key", entry.key());
    fields.put("version", entry.version());
    entry.ttl().ifPresent(ttl -> fields.put("ttl", ttl.toSeconds()));
    entry.lease().ifPresent(lease -> fields.put("lease", lease));
    if (entry.isJson()) {
      fields.put("value", entry.text());
    }
    if (entry.isRaw()) {
      fields.put("raw_base64", Base64.getEncoder().encodeToString(entry.raw()));
    }
    return fields;
  }
}
