package io.github.kvstore.client;

import io.github.kvstore.v1.CreateIndexResponse;
import io.github.kvstore.v1.DropIndexRequest;
import io.github.kvstore.v1.DropIndexResponse;
import io.github.kvstore.v1.Index;
import io.github.kvstore.v1.ListIndexesRequest;
import io.github.kvstore.v1.QueryServiceGrpc;
import java.time.Instant;
import java.util.List;
import java.util.Optional;
import java.util.OptionalLong;

/** Builds the calls that manage indexes. They are idempotent, so they need no request id. */
final class IndexCalls {
  private static final System.Logger LOG = System.getLogger(KvClient.class.getName());

  private IndexCalls() {}

  static Call<?, ?, IndexInfo> create(String name, IndexOptions options) {
    return Call.of(
        QueryServiceGrpc.getCreateIndexMethod(),
        options.definition.toBuilder().setName(checkedName(name)).build(),
        IndexCalls::created);
  }

  private static IndexInfo created(CreateIndexResponse response) {
    IndexInfo index = infoOf(response.getIndex());
    if (!response.getWarning().isEmpty()) {
      LOG.log(System.Logger.Level.WARNING, "index " + index.name() + ": " + response.getWarning());
    }
    return index;
  }

  static Call<?, ?, List<IndexInfo>> list() {
    return Call.of(
        QueryServiceGrpc.getListIndexesMethod(),
        ListIndexesRequest.getDefaultInstance(),
        response -> response.getIndexesList().stream().map(IndexCalls::infoOf).toList());
  }

  static Call<?, ?, Boolean> drop(String name) {
    return Call.of(
        QueryServiceGrpc.getDropIndexMethod(),
        DropIndexRequest.newBuilder().setName(checkedName(name)).build(),
        DropIndexResponse::getDropped);
  }

  static String checkedName(String name) {
    return Checks.text("INVALID_REQUEST", "the index name", name);
  }

  static IndexInfo infoOf(Index index) {
    return new IndexInfo(
        index.getName(),
        index.getPrefix(),
        index.getFieldsList(),
        index.getSegments(),
        index.getDelimiter(),
        index.getReady(),
        index.getShards(),
        index.getShardsReady(),
        index.getShardsUnavailable(),
        index.getDocumentsBackfilled(),
        Optional.of(index.getPattern()).filter(pattern -> !pattern.isEmpty()),
        index.hasSizeBytes() ? OptionalLong.of(index.getSizeBytes()) : OptionalLong.empty(),
        index.hasReads() ? OptionalLong.of(index.getReads()) : OptionalLong.empty(),
        index.hasLastReadMs()
            ? Optional.of(Instant.ofEpochMilli(index.getLastReadMs()))
            : Optional.empty());
  }
}
