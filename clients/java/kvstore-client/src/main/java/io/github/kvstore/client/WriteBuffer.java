package io.github.kvstore.client;

import io.github.kvstore.v1.AddOperation;
import io.github.kvstore.v1.Operation;
import io.github.kvstore.v1.PutOperation;
import io.grpc.Status.Code;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/**
 * The writes of a transaction: for each key, its last put or delete, or else its adds, and the
 * operations on jobs.
 */
final class WriteBuffer {
  private final Map<String, Operation> replacements = new LinkedHashMap<>();
  private final Map<String, Map<String, AddOperation>> adds = new LinkedHashMap<>(); // by pointer
  private final List<Operation> jobOperations = new ArrayList<>();

  /** Returns the put or delete of a key, or null. */
  Operation get(String key) {
    if (adds.containsKey(key)) {
      throw Errors.invalid(
          "INVALID_REQUEST",
          "cannot get \"%s\" after an add, because only the server knows the sum; get it first"
              .formatted(key));
    }
    return replacements.get(key);
  }

  /** Buffers a put or a delete, which replaces the key's earlier writes. */
  void replace(String key, Operation write) {
    replacements.merge(key, write, WriteBuffer::overwrite);
    adds.remove(key);
  }

  void add(AddOperation add) {
    if (replacements.containsKey(add.getKey())) {
      throw Errors.invalid(
          "INVALID_REQUEST",
          "cannot add to \"%s\" after a put or delete; put the sum instead"
              .formatted(add.getKey()));
    }
    adds.computeIfAbsent(add.getKey(), _ -> new LinkedHashMap<>())
        .merge(add.getPointer(), add, WriteBuffer::sum);
  }

  /** Buffers an enqueue or a finish. A job is finished only once. */
  void addJobOperation(Operation operation) {
    if (!operation.hasFinish() || !jobOperations.contains(operation)) {
      jobOperations.add(operation);
    }
  }

  List<Operation> operations() {
    List<Operation> operations = new ArrayList<>(replacements.values());
    for (Map<String, AddOperation> ofKey : adds.values()) {
      ofKey.values().forEach(add -> operations.add(Operation.newBuilder().setAdd(add).build()));
    }
    operations.addAll(jobOperations);
    return operations;
  }

  /** Keeps the TTL of the earlier add, which is the one that would create the key. */
  private static AddOperation sum(AddOperation earlier, AddOperation later) {
    try {
      return earlier.toBuilder().setBy(Math.addExact(earlier.getBy(), later.getBy())).build();
    } catch (ArithmeticException e) {
      throw Errors.invalid(
          "INVALID_VALUE", "the adds to \"%s\" exceed 64 bits".formatted(later.getKey()));
    }
  }

  /** Only a key's last write is sent, so "keep the TTL" must inherit from the earlier write. */
  private static Operation overwrite(Operation earlier, Operation later) {
    PutOperation put = later.getPut();
    if (!put.getKeepTtl() || put.hasTtl() || put.hasLease()) {
      return later;
    }
    if (!earlier.hasPut()) {
      String message =
          "cannot keep the TTL of \"%s\", because the transaction has deleted the key"
              .formatted(put.getKey());
      throw new KeyNotFoundException(Code.NOT_FOUND, "KEY_NOT_FOUND", message, Map.of());
    }
    return Operation.newBuilder()
        .setPut(
            earlier.getPut().toBuilder().mergeFrom(put).setKeepTtl(earlier.getPut().getKeepTtl()))
        .build();
  }
}
