package io.github.kvstore.client;

import com.google.protobuf.ByteString;
import com.google.protobuf.InvalidProtocolBufferException;
import com.google.protobuf.MessageLite;
import io.github.kvstore.v1.ClaimJobsRequest;
import io.github.kvstore.v1.CreateIndexRequest;
import io.github.kvstore.v1.DeleteRangeRequest;
import io.github.kvstore.v1.DeleteRequest;
import io.github.kvstore.v1.DropIndexRequest;
import io.github.kvstore.v1.GrantLeaseRequest;
import io.github.kvstore.v1.PutRequest;
import io.github.kvstore.v1.ReadFeedRequest;
import io.github.kvstore.v1.RevokeLeaseRequest;
import io.github.kvstore.v1.RollbackRequest;
import io.grpc.MethodDescriptor;
import java.time.Duration;
import java.util.Optional;
import java.util.function.Function;

/**
 * A unary request and the conversion of its response. If {@code absentReason} is not null, an error
 * with that reason is decoded as a null response.
 */
record Call<Q, R, T>(
    MethodDescriptor<Q, R> method, Q request, Function<R, T> decoder, String absentReason) {
  private static final int DEFAULT_WAIT_SECONDS = 30;

  static <Q, R, T> Call<Q, R, T> of(
      MethodDescriptor<Q, R> method, Q request, Function<R, T> decoder) {
    return new Call<>(method, request, decoder, null);
  }

  static <Q, R, T> Call<Q, R, Optional<T>> optional(
      MethodDescriptor<Q, R> method, Q request, Function<R, T> decoder, String absentReason) {
    return new Call<>(
        method, request, response -> Optional.ofNullable(response).map(decoder), absentReason);
  }

  /** Returns whether this is a put or a delete that gets its id from {@link RequestIds}. */
  boolean needsRequestId() {
    return (request instanceof PutRequest put && !put.hasRequestId())
        || (request instanceof DeleteRequest delete && !delete.hasRequestId());
  }

  @SuppressWarnings("unchecked") // Each branch keeps the request's type.
  Call<Q, R, T> withRequestId(String id) {
    Object identified =
        request instanceof PutRequest put
            ? put.toBuilder().setRequestId(id).build()
            : ((DeleteRequest) request).toBuilder().setRequestId(id).build();
    return new Call<>(method, (Q) identified, decoder, absentReason);
  }

  int requestBytes() {
    return ((MessageLite) request).getSerializedSize();
  }

  /** Parses the response of a call on a stream, without the copy that gRPC's marshaller makes. */
  @SuppressWarnings("unchecked") // The prototype has the type R.
  R parseResponse(ByteString encoded) throws InvalidProtocolBufferException {
    var marshaller = (MethodDescriptor.PrototypeMarshaller<R>) method.getResponseMarshaller();
    return (R)
        ((MessageLite) marshaller.getMessagePrototype()).getParserForType().parseFrom(encoded);
  }

  /** Returns whether a lost response leaves the outcome unknown. */
  boolean isWrite() {
    return RoutingHint.isKeyWrite(request)
        || request instanceof DeleteRangeRequest
        || request instanceof GrantLeaseRequest
        || request instanceof RevokeLeaseRequest
        || request instanceof CreateIndexRequest
        || request instanceof DropIndexRequest
        || HistoryCalls.isWrite(request)
        || QueueCalls.isWrite(request)
        || FeedCalls.isWrite(request);
  }

  /** Returns whether the node holds the call until it has a result. */
  boolean isLongPoll() {
    return request instanceof ClaimJobsRequest || request instanceof ReadFeedRequest;
  }

  /** Returns how long the node may hold a long poll, or zero for other calls. */
  Duration pollTime() {
    return LeaseCalls.seconds(
        switch (request) {
          case ClaimJobsRequest claim -> claim.hasWait() ? claim.getWait() : DEFAULT_WAIT_SECONDS;
          case ReadFeedRequest read -> read.hasWait() ? read.getWait() : DEFAULT_WAIT_SECONDS;
          default -> 0;
        });
  }

  /** Returns whether a duplicate is harmless, even if it arrives after the call has returned. */
  boolean mayHedge() {
    return (!isWrite() && !isLongPoll())
        || RoutingHint.isKeyWrite(request)
        || request instanceof GrantLeaseRequest
        || request instanceof RevokeLeaseRequest
        || request instanceof RollbackRequest;
  }

  boolean isFailure(KvException error) {
    return error != null && !error.reason().equals(absentReason);
  }

  /** Decodes the response, or throws the error. */
  T result(R response, KvException error) {
    if (isFailure(error)) {
      throw error;
    }
    return decoder.apply(error == null ? response : null);
  }
}
