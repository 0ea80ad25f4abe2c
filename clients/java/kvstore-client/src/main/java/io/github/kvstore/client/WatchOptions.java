package io.github.kvstore.client;

import io.github.kvstore.v1.WatchRequest;
import java.util.List;
import java.util.stream.Stream;

/** Immutable options for a watch, which covers the union of its keys, prefixes and range. */
public final class WatchOptions {
  private static final WatchOptions ALL =
      new WatchOptions(WatchRequest.getDefaultInstance(), List.of(), false, null);

  private final WatchRequest request;
  private final List<FieldTest> filter;
  final boolean progress;
  private final String resume; // null if unset

  private WatchOptions(
      WatchRequest request, List<FieldTest> filter, boolean progress, String resume) {
    this.request = request;
    this.filter = filter;
    this.progress = progress;
    this.resume = resume;
  }

  /** Watches all keys, unless keys, prefixes or a range are added. */
  public static WatchOptions all() {
    return ALL;
  }

  /** Watches one key. */
  public static WatchOptions key(String key) {
    return ALL.withKeys(key);
  }

  /** Watches the keys that start with a prefix. */
  public static WatchOptions prefix(String prefix) {
    return ALL.withPrefixes(prefix);
  }

  /** Adds individual keys. */
  public WatchOptions withKeys(String... keys) {
    return with(request.toBuilder().addAllKeys(Stream.of(keys).map(Checks::key).toList()));
  }

  /** Adds prefixes. */
  public WatchOptions withPrefixes(String... prefixes) {
    return with(request.toBuilder().addAllPrefixes(Stream.of(prefixes).map(Checks::key).toList()));
  }

  /** Sets the range from an inclusive start to an exclusive end. An empty bound is open. */
  public WatchOptions withRange(String start, String end) {
    return with(request.toBuilder().setStartKey(Checks.key(start)).setEndKey(Checks.key(end)));
  }

  /** Delivers the current entries as puts before the changes. Excludes {@link #withToken}. */
  public WatchOptions withState() {
    return with(request.toBuilder().setState(true));
  }

  /** Resumes an earlier watch of the same keys. A few changes may repeat, but none is missed. */
  public WatchOptions withToken(String token) {
    return with(request.toBuilder().setToken(Checks.text("INVALID_TOKEN", "the token", token)));
  }

  /**
   * Continues after a saved {@link Change#token}, or starts with the state if the token is null or
   * empty. Excludes {@link #withToken} and {@link #withState}.
   */
  public WatchOptions withResume(String saved) {
    String token = saved == null ? "" : Checks.text("INVALID_TOKEN", "the token", saved);
    return new WatchOptions(request, filter, progress, token);
  }

  /** Lines the watch up behind the other waiters for a lock. */
  WatchOptions withQueued() {
    return with(request.toBuilder().setQueued(true));
  }

  /** Omits the values. */
  public WatchOptions withKeysOnly() {
    return with(request.toBuilder().setKeysOnly(true));
  }

  /**
   * Delivers {@link Change.Kind#PROGRESS} for each resume token. The first token ends the initial
   * state.
   */
  public WatchOptions withProgress() {
    return new WatchOptions(request, filter, true, resume);
  }

  /** Adds tests that a document must pass. Other puts arrive as {@link Change.Kind#UNMATCHED}. */
  public WatchOptions withFilter(FieldTest... tests) {
    return new WatchOptions(
        request, Stream.concat(filter.stream(), Stream.of(tests)).toList(), progress, resume);
  }

  /** Replaces each value with an object that maps these JSON Pointers to their parts. */
  public WatchOptions withFields(String... pointers) {
    return with(
        request.toBuilder().addAllFields(Stream.of(pointers).map(Checks::pointer).toList()));
  }

  WatchRequest toRequest(Json json) {
    var builder = request.toBuilder();
    if (resume != null) {
      if (request.getState() || !request.getToken().isEmpty()) {
        throw Errors.invalid("INVALID_OPTION", "withResume excludes withToken and withState");
      }
      builder.setToken(resume).setState(resume.isEmpty());
    }
    return builder.addAllFilter(FieldTest.toProto(filter, json)).setHeartbeats(true).build();
  }

  private WatchOptions with(WatchRequest.Builder changed) {
    return new WatchOptions(changed.build(), filter, progress, resume);
  }
}
