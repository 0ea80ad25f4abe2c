package io.github.kvstore.client;

import io.github.kvstore.v1.PastStateServiceGrpc;
import io.github.kvstore.v1.ReadAtRequest;
import io.github.kvstore.v1.ReadAtResponse;
import java.time.Instant;
import java.util.List;

/** The unread keys of a range at a past time. */
record PastCursor(ReadAtRequest request) implements PageCursor<Entry> {
  static PastCursor of(KeyRange range, Instant time, RangeAtOptions options) {
    var request = options.request.toBuilder().setTimeMs(Checks.unixMillis(time));
    return new PastCursor(
        request.setPrefix(range.prefix).setStartKey(range.start).setEndKey(range.end).build());
  }

  static List<Entry> entriesOf(ReadAtResponse response, Json json) {
    return response.getVersionsList().stream()
        .map(version -> new KeyVersion(version, json).pastEntry())
        .toList();
  }

  @Override
  public Call<?, ?, Page<Entry>> page(AsyncKvClient client) {
    return Call.of(
        PastStateServiceGrpc.getReadAtMethod(), request, response -> pageOf(response, client));
  }

  private Page<Entry> pageOf(ReadAtResponse response, AsyncKvClient client) {
    String token = response.getNextPageToken();
    var rest = new PastCursor(request.toBuilder().setPageToken(token).build());
    return new Page<>(
        entriesOf(response, client.transport.json()), client, token.isEmpty() ? null : rest);
  }
}
