package io.github.kvstore.client;

import io.github.kvstore.v1.GetLeaseRequest;
import io.github.kvstore.v1.GrantLeaseRequest;
import io.github.kvstore.v1.GrantLeaseResponse;
import io.github.kvstore.v1.KvServiceGrpc;
import io.github.kvstore.v1.ListLeasesRequest;
import io.github.kvstore.v1.ListLeasesResponse;
import io.github.kvstore.v1.RenewLeasesRequest;
import io.github.kvstore.v1.RenewLeasesResponse;
import io.github.kvstore.v1.RevokeLeaseRequest;
import io.github.kvstore.v1.RevokeLeaseResponse;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.Spliterator;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.Supplier;
import java.util.stream.Stream;
import java.util.stream.StreamSupport;

/** Builds the lease requests and converts their responses. */
final class LeaseCalls {
  private LeaseCalls() {}

  static Call<?, GrantLeaseResponse, Long> grant(Duration ttl, String requestId) {
    var request =
        GrantLeaseRequest.newBuilder()
            .setTtl(Checks.ttlSeconds(ttl))
            .setRequestId(Checks.requestId(requestId));
    return Call.of(KvServiceGrpc.getGrantLeaseMethod(), request.build(), GrantLeaseResponse::getId);
  }

  static Call<?, RenewLeasesResponse, List<Long>> renew(long... ids) {
    var request = RenewLeasesRequest.newBuilder();
    Arrays.stream(ids).forEach(request::addIds);
    return Call.of(
        KvServiceGrpc.getRenewLeasesMethod(), request.build(), RenewLeasesResponse::getEndedList);
  }

  static Call<?, ?, Boolean> revoke(long id) {
    return Call.of(
        KvServiceGrpc.getRevokeLeaseMethod(),
        RevokeLeaseRequest.newBuilder().setId(id).build(),
        RevokeLeaseResponse::getRevoked);
  }

  static Call<?, ?, Optional<LeaseInfo>> get(long id, boolean keys) {
    return Call.optional(
        KvServiceGrpc.getGetLeaseMethod(),
        GetLeaseRequest.newBuilder().setId(id).setKeys(keys).build(),
        lease ->
            new LeaseInfo(
                id,
                seconds(lease.getGrantedTtl()),
                seconds(lease.getTtl()),
                lease.getOwner(),
                lease.getKeysList(),
                lease.getMoreKeys()),
        "LEASE_NOT_FOUND");
  }

  /** Fetches pages on demand. A page size of 0 selects the server's default. */
  static Stream<LeaseInfo> list(Transport transport, Duration timeout, int pageSize) {
    var request = ListLeasesRequest.newBuilder();
    if (pageSize != 0) {
      request.setLimit(pageSize);
    }
    Function<String, ListLeasesResponse> fetch =
        token ->
            transport.execute(
                Call.of(
                    KvServiceGrpc.getListLeasesMethod(),
                    request.setPageToken(token).build(),
                    page -> page),
                timeout);
    Supplier<Spliterator<ListLeasesResponse>> pages =
        () ->
            Stream.iterate(
                    fetch.apply(""),
                    Objects::nonNull,
                    page ->
                        page.getNextPageToken().isEmpty()
                            ? null
                            : fetch.apply(page.getNextPageToken()))
                .spliterator();
    return StreamSupport.stream(pages, Spliterator.ORDERED | Spliterator.IMMUTABLE, false)
        .flatMap(page -> page.getLeasesList().stream())
        .map(lease ->
            new LeaseInfo(
                lease.getId(),
                seconds(lease.getGrantedTtl()),
                seconds(lease.getTtl()),
                lease.getOwner(),
                List.of(),
                false));
  }

  /** Passes all leases to an action on the client's executor. */
  static CompletableFuture<Void> forEach(
      Transport transport, Duration timeout, Consumer<? super LeaseInfo> action) {
    var result = new CompletableFuture<Void>();
    return result.completeAsync(
        () -> {
          list(transport, timeout, 0).takeWhile(lease -> !result.isDone()).forEach(action);
          return null;
        },
        transport.executor());
  }

  static Duration seconds(int unsigned) {
    return Duration.ofSeconds(Integer.toUnsignedLong(unsigned));
  }
}
