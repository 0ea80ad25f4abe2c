package io.github.kvstore.client;

import com.google.protobuf.ByteString;
import io.github.kvstore.v1.AddOperation;
import io.github.kvstore.v1.EnqueueOperation;
import io.github.kvstore.v1.Operation;
import io.github.kvstore.v1.PatchOperation;
import io.github.kvstore.v1.PutOperation;
import java.time.Duration;
import java.util.Map;
import java.util.function.BiConsumer;

/**
 * An operation in a {@link Txn}. Values are encoded when the transaction is sent. Options must not
 * have a version or a request id; use {@link Condition#version} and {@link Txn#withRequestId}
 * instead.
 */
public final class Op {
  private final UpdateWriter writer;

  /** Takes the entries of the {@code unchanged} conditions, by key. */
  private interface UpdateWriter {
    void write(Operation.Builder op, Json json, Map<String, Entry> unchanged);
  }

  private Op(BiConsumer<Operation.Builder, Json> writer) {
    this((op, json, _) -> writer.accept(op, json));
  }

  private Op(UpdateWriter writer) {
    this.writer = writer;
  }

  /** Reads a key as it was before the transaction. */
  public static Op get(String key) {
    Checks.key(key);
    return new Op((op, json) -> op.getGetBuilder().setKey(key));
  }

  /** Stores a value as JSON. */
  public static Op put(String key, Object value) {
    return put(key, value, PutOptions.defaults());
  }

  /** Like {@link #put(String, Object)}, with options. */
  public static Op put(String key, Object value, PutOptions options) {
    PutOperation put = putOperation(key, options);
    return new Op((op, json, unchanged) ->
        op.setPut(put.toBuilder().setValue(Update.encode(json, unchanged.get(key), value))));
  }

  /** Stores JSON text byte for byte. */
  public static Op putText(String key, String json) {
    return putText(key, json, PutOptions.defaults());
  }

  /** Like {@link #putText(String, String)}, with options. */
  public static Op putText(String key, String json, PutOptions options) {
    return put(key, new JsonText(json), options);
  }

  /** Stores arbitrary bytes. */
  public static Op putRaw(String key, byte[] bytes) {
    return putRaw(key, bytes, PutOptions.defaults());
  }

  /** Like {@link #putRaw(String, byte[])}, with options. */
  public static Op putRaw(String key, byte[] bytes, PutOptions options) {
    PutOperation put =
        putOperation(key, options).toBuilder().setRaw(ByteString.copyFrom(bytes)).build();
    return new Op((op, json) -> op.setPut(put));
  }

  /** Deletes a key, if the key exists. */
  public static Op delete(String key) {
    Checks.key(key);
    return new Op((op, json) -> op.getDeleteBuilder().setKey(key));
  }

  /** Adds to a 64-bit integer. A missing key counts as 0. */
  public static Op add(String key, long amount) {
    return add(key, amount, AddOptions.defaults());
  }

  /** Like {@link #add(String, long)}, with options. */
  public static Op add(String key, long amount, AddOptions options) {
    var builder = AddOperation.newBuilder().setKey(Checks.key(key)).setBy(amount);
    if (options.pointer != null) {
      builder.setPointer(options.pointer);
    }
    if (options.ttl != 0) {
      builder.setTtl(options.ttl);
    }
    AddOperation add = builder.build();
    return new Op((op, json) -> op.setAdd(add));
  }

  /** Sets an existing key's TTL. */
  public static Op touch(String key, Duration ttl) {
    Checks.key(key);
    int seconds = Checks.ttlSeconds(ttl);
    return new Op((op, json) -> op.getTouchBuilder().setKey(key).setTtl(seconds));
  }

  /** Removes an existing key's TTL or lease. */
  public static Op persist(String key) {
    Checks.key(key);
    return new Op((op, json) -> op.getTouchBuilder().setKey(key));
  }

  /** Applies a JSON Merge Patch (RFC 7396). */
  public static Op mergePatch(String key, Object patch) {
    return mergePatch(key, patch, PatchOptions.defaults());
  }

  /** Like {@link #mergePatch(String, Object)}, with options. */
  public static Op mergePatch(String key, Object patch, PatchOptions options) {
    PatchOperation base = patchOperation(key, options);
    return new Op((op, json) -> op.setPatch(base.toBuilder().setMerge(json.encode(patch))));
  }

  /** Applies a JSON Merge Patch given as text. */
  public static Op mergePatchText(String key, String json) {
    return mergePatchText(key, json, PatchOptions.defaults());
  }

  /** Like {@link #mergePatchText(String, String)}, with options. */
  public static Op mergePatchText(String key, String json, PatchOptions options) {
    return mergePatch(key, new JsonText(json), options);
  }

  /** Applies a list of JSON Patch (RFC 6902) operations. */
  public static Op jsonPatch(String key, Object operations) {
    return jsonPatch(key, operations, PatchOptions.defaults());
  }

  /** Like {@link #jsonPatch(String, Object)}, with options. */
  public static Op jsonPatch(String key, Object operations, PatchOptions options) {
    PatchOperation base = patchOperation(key, options);
    return new Op(
        (op, json) -> op.setPatch(base.toBuilder().setJsonPatch(json.encode(operations))));
  }

  /** Applies a JSON Patch given as text. */
  public static Op jsonPatchText(String key, String json) {
    return jsonPatchText(key, json, PatchOptions.defaults());
  }

  /** Like {@link #jsonPatchText(String, String)}, with options. */
  public static Op jsonPatchText(String key, String json, PatchOptions options) {
    return jsonPatch(key, new JsonText(json), options);
  }

  /** Adds a value to a queue as a job. {@link TxnResult#jobIds} has the job's id. */
  public static Op enqueue(String queue, Object value) {
    return enqueue(queue, value, EnqueueOptions.defaults());
  }

  /** Like {@link #enqueue(String, Object)}, with options. */
  public static Op enqueue(String queue, Object value, EnqueueOptions options) {
    rejectCallOptions(null, options.requestId, null);
    EnqueueOperation base = options.operation.toBuilder().setQueue(QueueCalls.name(queue)).build();
    return new Op((op, json) -> op.setEnqueue(base.toBuilder().setValue(json.encode(value))));
  }

  /**
   * Removes a claimed job. If the claim has ended, the whole transaction fails with {@link
   * ClaimLostException}. Allowed only in {@link Txn#then}, and only if {@link Txn#otherwise} writes
   * nothing.
   */
  public static Op finish(Job job) {
    return finish(job.claim());
  }

  /** Like {@link #finish(Job)}, with the job's {@linkplain Job#claim claim}. */
  public static Op finish(String claim) {
    QueueCalls.claim(claim);
    return new Op((op, json) -> op.getFinishBuilder().setClaim(claim));
  }

  Operation toProto(Json json) {
    return toProto(json, Map.of());
  }

  Operation toProto(Json json, Map<String, Entry> unchanged) {
    var op = Operation.newBuilder();
    writer.write(op, json, unchanged);
    return op.build();
  }

  private static PutOperation putOperation(String key, PutOptions options) {
    rejectCallOptions(options.ifVersion, options.requestId, options.comment);
    if (options.ifExists) {
      throw Errors.invalid(
          "INVALID_OPTION",
          "an operation in a transaction takes no condition; use Condition.exists");
    }

    var put = PutOperation.newBuilder().setKey(Checks.key(key)).setKeepTtl(options.keepTtl);
    if (options.ttl != 0) {
      put.setTtl(options.ttl);
    }
    if (options.lease != null) {
      put.setLease(options.lease);
    }
    return put.build();
  }

  private static PatchOperation patchOperation(String key, PatchOptions options) {
    rejectCallOptions(options.ifVersion, options.requestId, options.comment);
    return PatchOperation.newBuilder().setKey(Checks.key(key)).setCreate(options.create).build();
  }

  private static void rejectCallOptions(
      ExpectedVersion ifVersion, String requestId, String comment) {
    if (comment != null) {
      throw Errors.invalid(
          "INVALID_OPTION",
          "an operation in a transaction takes no comment;"
              + " use Txn.withComment or Transaction.setComment");
    }
    if (ifVersion != null || requestId != null) {
      throw Errors.invalid(
          "INVALID_OPTION",
          "an operation in a transaction takes no version or request id;"
              + " use Condition.unchanged, Condition.version or Txn.withRequestId");
    }
  }
}
