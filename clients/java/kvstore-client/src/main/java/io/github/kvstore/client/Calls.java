package io.github.kvstore.client;

import com.google.protobuf.ByteString;
import io.github.kvstore.v1.BatchGetRequest;
import io.github.kvstore.v1.BatchPutRequest;
import io.github.kvstore.v1.BatchPutResponse;
import io.github.kvstore.v1.CountRequest;
import io.github.kvstore.v1.DeleteRangeRequest;
import io.github.kvstore.v1.DeleteRangeResponse;
import io.github.kvstore.v1.DeleteRequest;
import io.github.kvstore.v1.DeleteResponse;
import io.github.kvstore.v1.GetRequest;
import io.github.kvstore.v1.GetResponse;
import io.github.kvstore.v1.GetRingRequest;
import io.github.kvstore.v1.GetRingResponse;
import io.github.kvstore.v1.Item;
import io.github.kvstore.v1.KvServiceGrpc;
import io.github.kvstore.v1.PatchRequest;
import io.github.kvstore.v1.PatchResponse;
import io.github.kvstore.v1.PutRequest;
import io.github.kvstore.v1.PutResponse;
import io.github.kvstore.v1.StatsRequest;
import io.github.kvstore.v1.StatsResponse;
import io.github.kvstore.v1.TouchRequest;
import io.github.kvstore.v1.TouchResponse;
import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.function.Function;

/** Builds the key/value calls for the blocking client, the asynchronous client and sessions. */
final class Calls {
  private final Json json;

  Calls(Json json) {
    this.json = json;
  }

  <T> Call<?, ?, Optional<T>> get(String key, GetOptions options, Function<Entry, T> convert) {
    var request =
        GetRequest.newBuilder()
            .setKey(Checks.key(key))
            .setConsistency(options.consistency.toProto());
    if (options.pointer != null) {
      request.setPointer(options.pointer);
    }
    return Call.optional(
        KvServiceGrpc.getGetMethod(),
        request.build(),
        response -> convert.apply(entryOf(response)),
        "KEY_NOT_FOUND");
  }

  private Entry entryOf(GetResponse response) {
    var item = Item.newBuilder().setKey(response.getKey()).setVersion(response.getVersion());
    if (response.hasRaw()) {
      item.setRaw(response.getRaw());
    } else {
      item.setValue(response.getValue());
    }
    if (response.hasTtl()) {
      item.setTtl(response.getTtl());
    }
    if (response.hasLease()) {
      item.setLease(response.getLease());
    }
    return new Entry(item.build(), json);
  }

  Call<?, ?, Long> put(String key, Object value, PutOptions options) {
    Entry read = options.ifVersion == null ? null : options.ifVersion.sourceFor(key);
    // The JDK encodes a long string faster than protobuf does.
    ByteString text = ByteString.copyFromUtf8(Update.encode(json, read, value));
    return putCall(key, PutRequest.newBuilder().setValueBytes(text), options);
  }

  Call<?, ?, Long> putRaw(String key, byte[] bytes, PutOptions options) {
    return putCall(key, PutRequest.newBuilder().setRaw(ByteString.copyFrom(bytes)), options);
  }

  private static Call<?, ?, Long> putCall(
      String key, PutRequest.Builder request, PutOptions options) {
    request.setKey(Checks.key(key)).setKeepTtl(options.keepTtl).setIfExists(options.ifExists);
    if (options.requestId != null) {
      request.setRequestId(options.requestId);
    }
    if (options.ttl != 0) {
      request.setTtl(options.ttl);
    }
    if (options.lease != null) {
      request.setLease(options.lease);
    }
    if (options.ifVersion != null) {
      request.setIfVersion(options.ifVersion.forKey(key));
    }
    if (options.comment != null) {
      request.setComment(options.comment);
    }
    return Call.of(KvServiceGrpc.getPutMethod(), request.build(), PutResponse::getVersion);
  }

  Call<?, ?, Boolean> delete(String key, WriteOptions options) {
    var request = DeleteRequest.newBuilder().setKey(Checks.key(key));
    if (options.requestId != null) {
      request.setRequestId(options.requestId);
    }
    if (options.ifVersion != null) {
      request.setIfVersion(options.ifVersion.forKey(key));
    }
    if (options.comment != null) {
      request.setComment(options.comment);
    }
    return Call.of(KvServiceGrpc.getDeleteMethod(), request.build(), DeleteResponse::getDeleted);
  }

  Call<?, ?, Long> touch(String key, Duration ttl, WriteOptions options) {
    return touchCall(key, TouchRequest.newBuilder().setTtl(Checks.ttlSeconds(ttl)), options);
  }

  Call<?, ?, Long> persist(String key, WriteOptions options) {
    return touchCall(key, TouchRequest.newBuilder(), options);
  }

  private static Call<?, ?, Long> touchCall(
      String key, TouchRequest.Builder request, WriteOptions options) {
    if (options.comment != null) {
      throw Errors.invalid(
          "INVALID_OPTION", "a TTL change creates no version, so it takes no comment");
    }

    request.setKey(Checks.key(key)).setRequestId(Checks.requestId(options.requestId));
    if (options.ifVersion != null) {
      request.setIfVersion(options.ifVersion.forKey(key));
    }
    return Call.of(KvServiceGrpc.getTouchMethod(), request.build(), TouchResponse::getVersion);
  }

  Call<?, ?, Long> mergePatch(String key, Object patch, PatchOptions options) {
    return patchCall(key, PatchRequest.newBuilder().setMerge(json.encode(patch)), options);
  }

  Call<?, ?, Long> jsonPatch(String key, Object operations, PatchOptions options) {
    return patchCall(key, PatchRequest.newBuilder().setJsonPatch(json.encode(operations)), options);
  }

  private static Call<?, ?, Long> patchCall(
      String key, PatchRequest.Builder request, PatchOptions options) {
    request
        .setKey(Checks.key(key))
        .setCreate(options.create)
        .setRequestId(Checks.requestId(options.requestId));
    if (options.ifVersion != null) {
      request.setIfVersion(options.ifVersion.forKey(key));
    }
    if (options.comment != null) {
      request.setComment(options.comment);
    }
    return Call.of(KvServiceGrpc.getPatchMethod(), request.build(), PatchResponse::getVersion);
  }

  Call<?, ?, Integer> batchPut(Map<String, ?> entries, BatchPutOptions options) {
    return batchPutCall(entries, json::encode, options);
  }

  Call<?, ?, Integer> batchPutText(Map<String, String> entries, BatchPutOptions options) {
    return batchPutCall(entries, text -> json.encode(new JsonText(text)), options);
  }

  private static <V> Call<?, ?, Integer> batchPutCall(
      Map<String, V> entries, Function<V, String> encode, BatchPutOptions options) {
    var request =
        BatchPutRequest.newBuilder()
            .setPerShard(options.perShard)
            .setRequestId(Checks.requestId(options.requestId));
    entries.forEach((key, value) -> request.putEntries(Checks.key(key), encode.apply(value)));
    if (options.ttl != 0) {
      request.setTtl(options.ttl);
    }
    if (options.comment != null) {
      request.setComment(options.comment);
    }
    return Call.of(KvServiceGrpc.getBatchPutMethod(), request.build(), BatchPutResponse::getCount);
  }

  Call<?, ?, List<Entry>> batchGet(Collection<String> keys, Consistency consistency) {
    var request = BatchGetRequest.newBuilder().setConsistency(consistency.toProto());
    keys.forEach(key -> request.addKeys(Checks.key(key)));
    return Call.of(
        KvServiceGrpc.getBatchGetMethod(),
        request.build(),
        response -> response.getItemsList().stream().map(item -> new Entry(item, json)).toList());
  }

  Call<?, ?, TxnResult> txn(Txn txn) {
    return Call.of(
        KvServiceGrpc.getTxnMethod(), txn.toProto(json), response -> TxnResult.of(response, json));
  }

  /** The comment may be null. */
  Call<?, ?, Long> deleteRange(KeyRange range, String comment) {
    var request =
        DeleteRangeRequest.newBuilder()
            .setPrefix(range.prefix)
            .setStartKey(range.start)
            .setEndKey(range.end)
            .setAll(range.all);
    if (comment != null) {
      request.setComment(comment);
    }
    return Call.of(
        KvServiceGrpc.getDeleteRangeMethod(), request.build(), DeleteRangeResponse::getDeleted);
  }

  Call<?, ?, PartialResult<Long>> count(KeyRange range, CountOptions options, String pageToken) {
    RangeOptions selection = options.selection;
    if (!selection.membership.isEmpty()) {
      return QueryCursor.of(range, QueryOptions.of(selection), json).count(pageToken);
    }

    var request =
        CountRequest.newBuilder()
            .setPrefix(range.prefix)
            .setStartKey(range.start)
            .setEndKey(range.end)
            .setConsistency(selection.consistency.toProto())
            .addAllFilter(FieldTest.toProto(selection.filter, json))
            .setPageToken(pageToken);
    return Call.of(
        KvServiceGrpc.getCountMethod(),
        request.build(),
        page -> new PartialResult<>(page.getCount(), page.getNextPageToken()));
  }

  Call<?, ?, StatsResponse> stats() {
    return Call.of(
        KvServiceGrpc.getStatsMethod(), StatsRequest.getDefaultInstance(), stats -> stats);
  }

  Call<?, GetRingResponse, GetRingResponse> ring() {
    return Call.of(
        KvServiceGrpc.getGetRingMethod(), GetRingRequest.getDefaultInstance(), ring -> ring);
  }
}
