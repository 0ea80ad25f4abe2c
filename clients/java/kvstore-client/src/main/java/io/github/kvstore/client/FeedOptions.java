package io.github.kvstore.client;

import io.github.kvstore.v1.CreateFeedRequest;
import java.time.Duration;

/** The immutable definition of a feed. */
public final class FeedOptions {
  final CreateFeedRequest request;

  private FeedOptions(CreateFeedRequest.Builder request) {
    this.request = request.build();
  }

  /** Defines a feed of the keys under a prefix. The empty prefix covers all keys. */
  public static FeedOptions prefix(String prefix) {
    return new FeedOptions(CreateFeedRequest.newBuilder().setPrefix(Checks.prefix(prefix)));
  }

  /**
   * Sets how long an unacknowledged change is kept, rounded up to whole seconds. The default is 7
   * days.
   */
  public FeedOptions withKeep(Duration keep) {
    return new FeedOptions(request.toBuilder().setKeep(Checks.seconds("keep", keep)));
  }

  /** Sets the most bytes of unacknowledged changes, at least 1 MiB. The default is 1 GiB. */
  public FeedOptions withMaxBytes(long maxBytes) {
    return new FeedOptions(
        request.toBuilder().setMaxBytes(Checks.limit("the size limit", maxBytes)));
  }

  /** Delivers the current contents of the prefix first, and after each reset. */
  public FeedOptions withState() {
    return new FeedOptions(request.toBuilder().setState(true));
  }

  /** Lets a user who may read the prefix consume the feed. By default, only administrators may. */
  public FeedOptions withUser(String user) {
    return new FeedOptions(
        request.toBuilder().setUser(Checks.text("INVALID_REQUEST", "the user", user)));
  }
}
