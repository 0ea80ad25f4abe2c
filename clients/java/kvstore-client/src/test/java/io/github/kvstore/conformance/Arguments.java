package io.github.kvstore.conformance;

import com.fasterxml.jackson.databind.JsonNode;
import io.github.kvstore.client.AddOptions;
import io.github.kvstore.client.AggregateOptions;
import io.github.kvstore.client.BatchPutOptions;
import io.github.kvstore.client.Condition;
import io.github.kvstore.client.Consistency;
import io.github.kvstore.client.CountOptions;
import io.github.kvstore.client.EnqueueOptions;
import io.github.kvstore.client.FieldTest;
import io.github.kvstore.client.GetOptions;
import io.github.kvstore.client.IndexOptions;
import io.github.kvstore.client.JsonText;
import io.github.kvstore.client.KeyRange;
import io.github.kvstore.client.MembershipTest;
import io.github.kvstore.client.Op;
import io.github.kvstore.client.PatchOptions;
import io.github.kvstore.client.PutOptions;
import io.github.kvstore.client.QueryOptions;
import io.github.kvstore.client.RangeOptions;
import io.github.kvstore.client.Txn;
import io.github.kvstore.client.WriteOptions;
import java.time.Duration;
import java.util.Base64;
import java.util.Locale;
import java.util.Map;
import java.util.function.BiFunction;

/** Converts the fields of a step to the client's argument types. */
final class Arguments {
  private static final Map<String, BiFunction<String, Object, FieldTest>> COMPARISONS =
      Map.of(
          "equal", FieldTest::equal,
          "not_equal", FieldTest::notEqual,
          "less", FieldTest::less,
          "less_or_equal", FieldTest::lessOrEqual,
          "greater", FieldTest::greater,
          "greater_or_equal", FieldTest::greaterOrEqual);

  private Arguments() {}

  static Duration seconds(JsonNode number) {
    return Duration.ofSeconds(number.longValue());
  }

  static Consistency consistency(JsonNode name) {
    return Consistency.valueOf(name.textValue().toUpperCase(Locale.ROOT));
  }

  static byte[] raw(Fields step) {
    return Base64.getDecoder().decode(step.text("raw_base64"));
  }

  static PutOptions putOptions(Fields step) {
    var options = PutOptions.defaults();
    options = step.apply(options, "ttl", Arguments::seconds, PutOptions::withTtl);
    options = step.apply(options, "lease", JsonNode::longValue, PutOptions::withLease);
    options = step.apply(options, "if_version", JsonNode::longValue, PutOptions::withIfVersion);
    options = step.apply(options, "request_id", JsonNode::textValue, PutOptions::withRequestId);
    options = step.flag("if_exists") ? options.withIfExists() : options;
    return step.flag("keep_ttl") ? options.withKeepTtl() : options;
  }

  static GetOptions getOptions(Fields step) {
    return step.apply(
        GetOptions.defaults(), "pointer", JsonNode::textValue, GetOptions::withPointer);
  }

  static WriteOptions writeOptions(Fields step) {
    var options = WriteOptions.defaults();
    options = step.apply(options, "if_version", JsonNode::longValue, WriteOptions::withIfVersion);
    return step.apply(options, "request_id", JsonNode::textValue, WriteOptions::withRequestId);
  }

  static PatchOptions patchOptions(Fields step) {
    var options = PatchOptions.defaults();
    options = step.apply(options, "if_version", JsonNode::longValue, PatchOptions::withIfVersion);
    options = step.apply(options, "request_id", JsonNode::textValue, PatchOptions::withRequestId);
    return step.flag("create") ? options.withCreate() : options;
  }

  static BatchPutOptions batchPutOptions(Fields step) {
    var options = BatchPutOptions.defaults();
    options = step.apply(options, "ttl", Arguments::seconds, BatchPutOptions::withTtl);
    options =
        step.apply(options, "request_id", JsonNode::textValue, BatchPutOptions::withRequestId);
    return step.flag("per_shard") ? options.withPerShard() : options;
  }

  static KeyRange keyRange(Fields step) {
    var range = step.flag("all") ? KeyRange.all() : KeyRange.prefix("");
    range = step.apply(range, "prefix", JsonNode::textValue, KeyRange::withPrefix);
    range = step.apply(range, "start", JsonNode::textValue, KeyRange::withStart);
    return step.apply(range, "end", JsonNode::textValue, KeyRange::withEnd);
  }

  static RangeOptions rangeOptions(Fields step) {
    var options = RangeOptions.filter(filter(step));
    options = options.withFields(texts(step, "fields"));
    options = step.flag("reverse") ? options.withReverse() : options;
    options = step.flag("keys_only") ? options.withKeysOnly() : options;
    options = step.apply(options, "limit", JsonNode::longValue, RangeOptions::withLimit);
    options = step.apply(options, "page_size", JsonNode::intValue, RangeOptions::withPageSize);
    return step.apply(
        options, "consistency", Arguments::consistency, RangeOptions::withConsistency);
  }

  static CountOptions countOptions(Fields step) {
    var options = CountOptions.filter(filter(step));
    return step.apply(
        options, "consistency", Arguments::consistency, CountOptions::withConsistency);
  }

  static QueryOptions queryOptions(Fields step) {
    var options = QueryOptions.defaults();
    for (JsonNode test : step.list("filter", each -> each)) {
      options =
          isMembership(test)
              ? options.withMembership(Fields.read(test, Arguments::membershipTest))
              : options.withFilter(Fields.read(test, Arguments::fieldTest));
    }

    options = options.withFields(texts(step, "fields"));
    options = step.flag("reverse") ? options.withReverse() : options;
    options = step.flag("keys_only") ? options.withKeysOnly() : options;
    options = step.apply(options, "order_by", JsonNode::textValue, QueryOptions::withOrderBy);
    options = options.withSort(texts(step, "sort"));
    options = options.withIgnoreCase(texts(step, "ignore_case"));
    options = options.withAsTime(texts(step, "as_time"));
    options = step.apply(options, "index", JsonNode::textValue, QueryOptions::withIndex);
    options = step.apply(options, "limit", JsonNode::longValue, QueryOptions::withLimit);
    options = step.apply(options, "page_size", JsonNode::intValue, QueryOptions::withPageSize);
    return step.apply(
        options, "consistency", Arguments::consistency, QueryOptions::withConsistency);
  }

  static AggregateOptions aggregateOptions(Fields step) {
    var options = AggregateOptions.of(texts(step, "fields"));
    for (JsonNode test : step.list("filter", each -> each)) {
      options =
          isMembership(test)
              ? options.withMembership(Fields.read(test, Arguments::membershipTest))
              : options.withFilter(Fields.read(test, Arguments::fieldTest));
    }

    options = options.withIgnoreCase(texts(step, "ignore_case"));
    options = options.withAsTime(texts(step, "as_time"));
    options = step.apply(options, "group_by", JsonNode::textValue, AggregateOptions::withGroupBy);
    options = step.apply(options, "index", JsonNode::textValue, AggregateOptions::withIndex);
    return step.apply(
        options, "consistency", Arguments::consistency, AggregateOptions::withConsistency);
  }

  static IndexOptions indexOptions(Fields step) {
    String[] fields = texts(step, "fields");
    var options =
        step.has("pattern")
            ? IndexOptions.ofPattern(step.text("pattern"), fields)
            : IndexOptions.of(step.text("prefix"), fields);
    options = step.apply(options, "segments", JsonNode::intValue, IndexOptions::withSegments);
    return step.apply(options, "delimiter", JsonNode::textValue, IndexOptions::withDelimiter);
  }

  static EnqueueOptions enqueueOptions(Fields step) {
    var options = EnqueueOptions.defaults();
    options = step.apply(options, "delay", Arguments::seconds, EnqueueOptions::withDelay);
    options = step.apply(options, "backoff", Arguments::seconds, EnqueueOptions::withBackoff);
    options = step.apply(options, "request_id", JsonNode::textValue, EnqueueOptions::withRequestId);
    return step.apply(
        options, "max_deliveries", JsonNode::intValue, EnqueueOptions::withMaxDeliveries);
  }

  static Txn txn(Fields step) {
    var conditions = step.list("when", each -> Fields.read(each, Arguments::condition));
    Txn txn =
        Txn.create()
            .when(conditions.toArray(Condition[]::new))
            .then(operations(step, "do"))
            .otherwise(operations(step, "otherwise"));
    return step.apply(txn, "request_id", JsonNode::textValue, Txn::withRequestId);
  }

  private static String[] texts(Fields step, String name) {
    return step.list(name, JsonNode::textValue).toArray(String[]::new);
  }

  private static boolean isMembership(JsonNode test) {
    return test.has("contains") || test.has("contains_any") || test.has("one_of");
  }

  private static FieldTest[] filter(Fields step) {
    return step.list("filter", each -> Fields.read(each, Arguments::fieldTest))
        .toArray(FieldTest[]::new);
  }

  private static FieldTest fieldTest(Fields test) {
    String pointer = test.text("pointer");
    for (String name : COMPARISONS.keySet()) {
      if (test.has(name)) {
        return COMPARISONS.get(name).apply(pointer, new JsonText(test.text(name)));
      }
    }
    return test.take("exists").booleanValue()
        ? FieldTest.exists(pointer)
        : FieldTest.absent(pointer);
  }

  private static MembershipTest membershipTest(Fields test) {
    String pointer = test.text("pointer");
    if (test.has("contains_any")) {
      return MembershipTest.containsAnyText(pointer, test.text("contains_any"));
    }
    return test.has("contains")
        ? MembershipTest.contains(pointer, new JsonText(test.text("contains")))
        : MembershipTest.oneOfText(pointer, test.text("one_of"));
  }

  private static Condition condition(Fields condition) {
    String key = condition.text("key");
    if (condition.has("exists")) {
      return condition.flag("exists") ? Condition.exists(key) : Condition.absent(key);
    } else if (condition.has("version")) {
      return Condition.version(key, condition.number("version"));
    } else if (condition.has("value")) {
      return Condition.text(key, condition.text("value"));
    } else if (condition.has("lease")) {
      return Condition.lease(key, condition.number("lease"));
    } else if (condition.has("field")) {
      return Condition.field(key, Fields.read(condition.take("field"), Arguments::fieldTest));
    }
    return Condition.raw(key, raw(condition));
  }

  private static Op[] operations(Fields step, String branch) {
    return step.list(branch, each -> Fields.read(each, Arguments::operation)).toArray(Op[]::new);
  }

  private static Op operation(Fields step) {
    String op = step.text("op");
    return switch (op) {
      case "enqueue" ->
          Op.enqueue(step.text("queue"), new JsonText(step.text("value")), enqueueOptions(step));
      case "finish" -> Op.finish(step.text("claim"));
      default -> keyOperation(op, step);
    };
  }

  private static Op keyOperation(String op, Fields step) {
    String key = step.text("key");
    return switch (op) {
      case "get" -> Op.get(key);
      case "delete" -> Op.delete(key);
      case "put" ->
          step.has("value")
              ? Op.putText(key, step.text("value"), putOptions(step))
              : Op.putRaw(key, raw(step), putOptions(step));
      case "touch" -> step.has("ttl") ? Op.touch(key, seconds(step.take("ttl"))) : Op.persist(key);
      case "patch" ->
          step.has("merge")
              ? Op.mergePatchText(key, step.text("merge"), patchOptions(step))
              : Op.jsonPatchText(key, step.text("json_patch"), patchOptions(step));
      case "add" -> {
        var options = AddOptions.defaults();
        options = step.apply(options, "pointer", JsonNode::textValue, AddOptions::withPointer);
        options = step.apply(options, "ttl", Arguments::seconds, AddOptions::withTtl);
        yield Op.add(key, step.number("by"), options);
      }
      default -> throw new AssertionError("unknown transaction operation " + op);
    };
  }
}
