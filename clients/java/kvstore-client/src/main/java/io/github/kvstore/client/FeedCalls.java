package io.github.kvstore.client;

import io.github.kvstore.v1.AcknowledgeFeedRequest;
import io.github.kvstore.v1.CreateFeedRequest;
import io.github.kvstore.v1.CreateFeedResponse;
import io.github.kvstore.v1.DeleteFeedRequest;
import io.github.kvstore.v1.DeleteFeedResponse;
import io.github.kvstore.v1.FeedServiceGrpc;
import io.github.kvstore.v1.ListFeedsRequest;
import io.github.kvstore.v1.ReadFeedRequest;
import java.time.Duration;
import java.util.List;

/** Builds the feed requests and converts their responses. */
final class FeedCalls {
  private FeedCalls() {}

  static boolean isWrite(Object request) {
    return request instanceof CreateFeedRequest
        || request instanceof DeleteFeedRequest
        || request instanceof AcknowledgeFeedRequest;
  }

  static String name(String feed) {
    return Checks.text("INVALID_REQUEST", "the feed's name", feed);
  }

  static Call<?, ?, Boolean> create(String feed, FeedOptions options) {
    return Call.of(
        FeedServiceGrpc.getCreateFeedMethod(),
        options.request.toBuilder().setName(name(feed)).build(),
        CreateFeedResponse::getCreated);
  }

  static Call<?, ?, Boolean> delete(String feed) {
    return Call.of(
        FeedServiceGrpc.getDeleteFeedMethod(),
        DeleteFeedRequest.newBuilder().setName(name(feed)).build(),
        DeleteFeedResponse::getDeleted);
  }

  static Call<?, ?, List<FeedInfo>> list() {
    return Call.of(
        FeedServiceGrpc.getListFeedsMethod(),
        ListFeedsRequest.getDefaultInstance(),
        response -> response.getFeedsList().stream().map(FeedInfo::of).toList());
  }

  /** A null wait selects the server's default. */
  static Call<?, ?, FeedBatch> read(String feed, long lease, Duration wait, Json json) {
    var request = ReadFeedRequest.newBuilder().setName(name(feed)).setLease(lease);
    if (wait != null) {
      request.setWait(Checks.seconds("the wait", wait));
    }
    return Call.of(
        FeedServiceGrpc.getReadFeedMethod(),
        request.build(),
        response -> FeedBatch.of(response, json));
  }

  static Call<?, ?, Void> acknowledge(String feed, long lease, String token) {
    var request =
        AcknowledgeFeedRequest.newBuilder()
            .setName(name(feed))
            .setLease(lease)
            .setToken(Checks.text("INVALID_TOKEN", "the token", token));
    return Call.of(FeedServiceGrpc.getAcknowledgeFeedMethod(), request.build(), _ -> null);
  }
}
