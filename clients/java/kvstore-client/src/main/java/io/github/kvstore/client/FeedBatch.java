package io.github.kvstore.client;

import io.github.kvstore.v1.ReadFeedResponse;
import java.util.List;

/**
 * A batch of a feed, which is delivered again until it is acknowledged.
 *
 * @param reset whether the consumer must discard its copy, because changes were dropped or the
 *     current contents follow; such a batch has no changes
 * @param changes the changes of whole transactions, in order for each key
 * @param partial whether a copy is not yet a complete state of the prefix after this batch
 * @param token the token for {@link KvClient#acknowledgeFeed}; empty if the wait ended without a
 *     batch
 * @param busy whether the wait ended while another lease held the feed
 */
public record FeedBatch(
    boolean reset, List<FeedChange> changes, boolean partial, String token, boolean busy) {
  static FeedBatch of(ReadFeedResponse response, Json json) {
    return new FeedBatch(
        response.getReset(),
        response.getChangesList().stream().map(change -> FeedChange.of(change, json)).toList(),
        response.getPartial(),
        response.getToken(),
        response.getBusy());
  }
}
