package io.github.kvstore.client;

import io.github.kvstore.v1.Feed;
import java.time.Duration;
import java.util.Optional;
import java.util.OptionalLong;

/**
 * A feed and its lag.
 *
 * @param name the feed's name
 * @param prefix the prefix of the keys; empty if the user may not read them
 * @param keep how long an unacknowledged change is kept
 * @param maxBytes the most bytes of unacknowledged changes
 * @param state whether the feed delivers the current contents after a reset
 * @param user the user who may consume the feed, besides administrators
 * @param lag the age of the oldest unacknowledged change, or zero if there is none
 * @param lagBytes the size of the unacknowledged changes
 * @param lease the lease of the current consumer
 * @param stopped why the feed has dropped changes and stopped; empty if the feed is running
 */
public record FeedInfo(
    String name,
    Optional<String> prefix,
    Duration keep,
    long maxBytes,
    boolean state,
    Optional<String> user,
    Duration lag,
    long lagBytes,
    OptionalLong lease,
    Optional<String> stopped) {
  static FeedInfo of(Feed feed) {
    return new FeedInfo(
        feed.getName(),
        feed.hasPrefix() ? Optional.of(feed.getPrefix()) : Optional.empty(),
        LeaseCalls.seconds(feed.getKeep()),
        feed.getMaxBytes(),
        feed.getState(),
        Optional.of(feed.getUser()).filter(user -> !user.isEmpty()),
        Duration.ofMillis(Math.round(feed.getLagSeconds() * 1000)),
        feed.getLagBytes(),
        feed.hasLease() ? OptionalLong.of(feed.getLease()) : OptionalLong.empty(),
        Optional.of(feed.getStopped()).filter(reason -> !reason.isEmpty()));
  }
}
