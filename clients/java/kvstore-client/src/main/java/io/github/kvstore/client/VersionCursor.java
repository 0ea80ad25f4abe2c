package io.github.kvstore.client;

import io.github.kvstore.v1.HistoryServiceGrpc;
import io.github.kvstore.v1.ListVersionsRequest;
import io.github.kvstore.v1.ListVersionsResponse;
import java.util.List;

/** The unread versions of a key or a prefix. */
record VersionCursor(ListVersionsRequest request) implements PageCursor<KeyVersion> {
  static VersionCursor ofKey(String key, HistoryOptions options) {
    return new VersionCursor(options.request.toBuilder().setKey(Checks.key(key)).build());
  }

  static VersionCursor ofPrefix(String prefix, HistoryOptions options) {
    return new VersionCursor(options.request.toBuilder().setPrefix(Checks.prefix(prefix)).build());
  }

  @Override
  public Call<?, ?, Page<KeyVersion>> page(AsyncKvClient client) {
    return Call.of(
        HistoryServiceGrpc.getListVersionsMethod(), request, response -> pageOf(response, client));
  }

  private Page<KeyVersion> pageOf(ListVersionsResponse response, AsyncKvClient client) {
    Json json = client.transport.json();
    List<KeyVersion> versions =
        response.getVersionsList().stream().map(version -> new KeyVersion(version, json)).toList();

    String token = response.getNextPageToken();
    var rest = new VersionCursor(request.toBuilder().setPageToken(token).build());
    return new Page<>(versions, client, token.isEmpty() ? null : rest);
  }
}
