package io.github.kvstore.client;

import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;

/**
 * The asynchronous key/value calls that {@link AsyncKvClient} and sessions share. All errors,
 * including invalid arguments, are reported through the returned future.
 */
public abstract class AsyncKvCommands {
  final Calls calls;

  AsyncKvCommands(Calls calls) {
    this.calls = calls;
  }

  /** Builds and starts a call. If the supplier throws, the future fails. */
  abstract <T> CompletableFuture<T> submit(Supplier<Call<?, ?, T>> call);

  /** Reads a key. The result is empty if the key does not exist. */
  public CompletableFuture<Optional<Entry>> get(String key) {
    return get(key, GetOptions.defaults());
  }

  /** Like {@link #get(String)}, with options. */
  public CompletableFuture<Optional<Entry>> get(String key, GetOptions options) {
    return submit(() -> calls.get(key, options, entry -> entry));
  }

  /**
   * Reads and decodes a document. The result is empty if the key does not exist or holds JSON null.
   */
  public <T> CompletableFuture<Optional<T>> get(String key, Class<T> type) {
    return get(key, type, GetOptions.defaults());
  }

  /** Like {@link #get(String, Class)}, with options. */
  public <T> CompletableFuture<Optional<T>> get(String key, Class<T> type, GetOptions options) {
    return submit(() -> calls.get(key, options, entry -> entry.value(type)));
  }

  /** Stores a value as JSON, and returns the new version. */
  public CompletableFuture<Long> put(String key, Object value) {
    return put(key, value, PutOptions.defaults());
  }

  /** Like {@link #put(String, Object)}, with options. */
  public CompletableFuture<Long> put(String key, Object value, PutOptions options) {
    return submit(() -> calls.put(key, value, options));
  }

  /** Stores JSON text byte for byte, and returns the new version. */
  public CompletableFuture<Long> putText(String key, String json) {
    return putText(key, json, PutOptions.defaults());
  }

  /** Like {@link #putText(String, String)}, with options. */
  public CompletableFuture<Long> putText(String key, String json, PutOptions options) {
    return submit(() -> calls.put(key, new JsonText(json), options));
  }

  /** Stores arbitrary bytes, and returns the new version. */
  public CompletableFuture<Long> putRaw(String key, byte[] bytes) {
    return putRaw(key, bytes, PutOptions.defaults());
  }

  /** Like {@link #putRaw(String, byte[])}, with options. */
  public CompletableFuture<Long> putRaw(String key, byte[] bytes, PutOptions options) {
    return submit(() -> calls.putRaw(key, bytes, options));
  }

  /** Deletes a key, and returns whether the key existed. */
  public CompletableFuture<Boolean> delete(String key) {
    return delete(key, WriteOptions.defaults());
  }

  /** Like {@link #delete(String)}, with options. */
  public CompletableFuture<Boolean> delete(String key, WriteOptions options) {
    return submit(() -> calls.delete(key, options));
  }

  /** Sets an existing key's TTL, and returns the unchanged version. */
  public CompletableFuture<Long> touch(String key, Duration ttl) {
    return touch(key, ttl, WriteOptions.defaults());
  }

  /** Like {@link #touch(String, Duration)}, with options. */
  public CompletableFuture<Long> touch(String key, Duration ttl, WriteOptions options) {
    return submit(() -> calls.touch(key, ttl, options));
  }

  /** Removes an existing key's TTL or lease, and returns the unchanged version. */
  public CompletableFuture<Long> persist(String key) {
    return persist(key, WriteOptions.defaults());
  }

  /** Like {@link #persist(String)}, with options. */
  public CompletableFuture<Long> persist(String key, WriteOptions options) {
    return submit(() -> calls.persist(key, options));
  }

  /** Applies a JSON Merge Patch (RFC 7396), and returns the new version. */
  public CompletableFuture<Long> mergePatch(String key, Object patch) {
    return mergePatch(key, patch, PatchOptions.defaults());
  }

  /** Like {@link #mergePatch(String, Object)}, with options. */
  public CompletableFuture<Long> mergePatch(String key, Object patch, PatchOptions options) {
    return submit(() -> calls.mergePatch(key, patch, options));
  }

  /** Applies a JSON Merge Patch given as text, and returns the new version. */
  public CompletableFuture<Long> mergePatchText(String key, String json) {
    return mergePatchText(key, json, PatchOptions.defaults());
  }

  /** Like {@link #mergePatchText(String, String)}, with options. */
  public CompletableFuture<Long> mergePatchText(String key, String json, PatchOptions options) {
    return submit(() -> calls.mergePatch(key, new JsonText(json), options));
  }

  /** Applies a list of JSON Patch (RFC 6902) operations, and returns the new version. */
  public CompletableFuture<Long> jsonPatch(String key, Object operations) {
    return jsonPatch(key, operations, PatchOptions.defaults());
  }

  /** Like {@link #jsonPatch(String, Object)}, with options. */
  public CompletableFuture<Long> jsonPatch(String key, Object operations, PatchOptions options) {
    return submit(() -> calls.jsonPatch(key, operations, options));
  }

  /** Applies a JSON Patch given as text, and returns the new version. */
  public CompletableFuture<Long> jsonPatchText(String key, String json) {
    return jsonPatchText(key, json, PatchOptions.defaults());
  }

  /** Like {@link #jsonPatchText(String, String)}, with options. */
  public CompletableFuture<Long> jsonPatchText(String key, String json, PatchOptions options) {
    return submit(() -> calls.jsonPatch(key, new JsonText(json), options));
  }

  /** Stores several values as JSON atomically, and returns their number. */
  public CompletableFuture<Integer> batchPut(Map<String, ?> entries) {
    return batchPut(entries, BatchPutOptions.defaults());
  }

  /** Like {@link #batchPut(Map)}, with options. */
  public CompletableFuture<Integer> batchPut(Map<String, ?> entries, BatchPutOptions options) {
    return submit(() -> calls.batchPut(entries, options));
  }

  /** Stores several JSON texts atomically, and returns their number. */
  public CompletableFuture<Integer> batchPutText(Map<String, String> entries) {
    return batchPutText(entries, BatchPutOptions.defaults());
  }

  /** Like {@link #batchPutText(Map)}, with options. */
  public CompletableFuture<Integer> batchPutText(
      Map<String, String> entries, BatchPutOptions options) {
    return submit(() -> calls.batchPutText(entries, options));
  }

  /** Reads several keys, in the given order. Missing keys are omitted. */
  public CompletableFuture<List<Entry>> batchGet(Collection<String> keys) {
    return batchGet(keys, Consistency.LINEARIZABLE);
  }

  /** Like {@link #batchGet(Collection)}, with a consistency level. */
  public CompletableFuture<List<Entry>> batchGet(Collection<String> keys, Consistency consistency) {
    return submit(() -> calls.batchGet(keys, consistency));
  }

  /** Grants a lease that the caller must renew, and returns its id. */
  public CompletableFuture<Long> grantLease(Duration ttl) {
    return submit(() -> LeaseCalls.grant(ttl, null));
  }

  /** Like {@link #grantLease(Duration)}, with the caller's idempotency key. */
  public CompletableFuture<Long> grantLease(Duration ttl, String requestId) {
    return submit(() -> LeaseCalls.grant(ttl, requestId));
  }

  /** Restarts the TTLs of leases, and returns the ids that have ended or never existed. */
  public CompletableFuture<List<Long>> renewLeases(long... ids) {
    return submit(() -> LeaseCalls.renew(ids));
  }

  /**
   * Ends a lease and deletes its keys. Returns false if the lease had already ended, possibly
   * through an earlier attempt of this call.
   */
  public CompletableFuture<Boolean> revokeLease(long id) {
    return submit(() -> LeaseCalls.revoke(id));
  }

  /** Describes a lease. The result is empty if the lease has ended. */
  public CompletableFuture<Optional<LeaseInfo>> getLease(long id) {
    return submit(() -> LeaseCalls.get(id, false));
  }

  /** Like {@link #getLease}, but also lists the attached keys, which reads every shard. */
  public CompletableFuture<Optional<LeaseInfo>> getLeaseWithKeys(long id) {
    return submit(() -> LeaseCalls.get(id, true));
  }
}
