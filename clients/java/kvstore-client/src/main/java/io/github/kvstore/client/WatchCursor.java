package io.github.kvstore.client;

import io.github.kvstore.v1.EventKind;
import io.github.kvstore.v1.Item;
import io.github.kvstore.v1.WatchRequest;
import io.github.kvstore.v1.WatchResponse;
import io.grpc.Status.Code;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;

/** Tracks a watch's position across streams, and drops the changes that a new stream repeats. */
final class WatchCursor {
  /** An expiration has the version of the put that it follows. */
  private record Revision(long version, boolean expired) {
    boolean isAfter(Revision other) {
      return version > other.version || (version == other.version && expired && !other.expired);
    }
  }

  private final WatchRequest.Builder request;
  private final boolean progress;
  private final Json json;
  private Map<String, Revision> sinceToken = new HashMap<>();
  private boolean partialState;

  WatchCursor(WatchOptions options, Json json) {
    this.request = options.toRequest(json).toBuilder();
    this.progress = options.progress;
    this.json = json;
  }

  /** Returns the request that resumes at the current position. */
  WatchRequest request() {
    return request.build();
  }

  /** Returns the new changes in a message. */
  List<Change> advance(WatchResponse message, boolean firstOfStream) {
    List<Change> changes = new ArrayList<>();
    if (message.getReset() || (firstOfStream && partialState)) {
      // Drop the old token, because another node might accept it and then not send the state.
      moveTo("");
      changes.add(new Change(Change.Kind.RESET, "", 0, Optional.empty(), ""));
    }
    String token = message.getToken();
    for (int i = 0; i < message.getEventsCount(); i++) {
      Item item = message.getEvents(i).getItem();
      Change.Kind kind = kindOf(message.getEvents(i).getKindValue());
      var revision = new Revision(item.getVersion(), kind == Change.Kind.EXPIRED);
      Revision delivered = sinceToken.get(item.getKey());
      if (delivered == null || revision.isAfter(delivered)) {
        sinceToken.put(item.getKey(), revision);
        boolean reachesToken = i == message.getEventsCount() - 1 && !token.isEmpty();
        changes.add(
            new Change(
                kind,
                item.getKey(),
                item.getVersion(),
                kind == Change.Kind.PUT ? Optional.of(new Entry(item, json)) : Optional.empty(),
                reachesToken ? token : request.getToken()));
      }
    }
    if (!token.isEmpty()) {
      moveTo(token);
      if (progress) {
        changes.add(new Change(Change.Kind.PROGRESS, "", 0, Optional.empty(), token));
      }
    }
    partialState = request.getState();
    return changes;
  }

  private void moveTo(String token) {
    request.setToken(token).setState(token.isEmpty());
    sinceToken = new HashMap<>(); // clear() would keep the table of a large initial state.
  }

  static Change.Kind kindOf(int number) {
    return switch (EventKind.forNumber(number)) {
      case EVENT_KIND_PUT -> Change.Kind.PUT;
      case EVENT_KIND_DELETED -> Change.Kind.DELETED;
      case EVENT_KIND_EXPIRED -> Change.Kind.EXPIRED;
      case EVENT_KIND_UNMATCHED -> Change.Kind.UNMATCHED;
      case null, default ->
          throw new KvException(
              Code.UNIMPLEMENTED,
              "",
              "unknown event kind " + number + "; upgrade the client",
              Map.of());
    };
  }
}
