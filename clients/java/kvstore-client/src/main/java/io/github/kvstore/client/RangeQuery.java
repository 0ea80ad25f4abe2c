package io.github.kvstore.client;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.github.kvstore.v1.KvServiceGrpc;
import io.github.kvstore.v1.RangeRequest;
import io.github.kvstore.v1.RangeResponse;
import java.util.Arrays;
import java.util.Comparator;
import java.util.List;
import java.util.Optional;
import java.util.function.Function;
import java.util.stream.Stream;

/** The unread part of a paged range, which has at most {@code remaining} items. */
record RangeQuery<T>(
    RangeRequest request, long remaining, Function<RangeResponse, Stream<T>> itemsOf)
    implements ScanCursor<T> {
  // String.compareTo differs from the server's order for supplementary characters.
  private static final Comparator<FolderItem> KEY_ORDER =
      Comparator.comparing(item -> item.name().getBytes(UTF_8), Arrays::compareUnsigned);

  static RangeQuery<Entry> entries(KeyRange range, RangeOptions options, Json json) {
    return of(
        options.toRequest(range, json),
        options,
        page -> page.getItemsList().stream().map(item -> new Entry(item, json)));
  }

  static RangeQuery<FolderItem> folder(
      KeyRange range, String delimiter, RangeOptions options, Json json) {
    if (Checks.text("INVALID_KEY", "the delimiter", delimiter).isEmpty()) {
      throw Errors.invalid("INVALID_OPTION", "the delimiter is empty; use range to list all keys");
    }
    if (!options.membership.isEmpty()) {
      throw Errors.invalid(
          "INVALID_OPTION", "membership tests do not apply to listFolder; use range");
    }
    return of(
        options.toRequest(range, json).setDelimiter(delimiter),
        options,
        page -> folderItems(page, json).sorted(options.reverse ? KEY_ORDER.reversed() : KEY_ORDER));
  }

  private static Stream<FolderItem> folderItems(RangeResponse page, Json json) {
    return Stream.concat(
        page.getItemsList().stream()
            .map(item -> new FolderItem(item.getKey(), Optional.of(new Entry(item, json)))),
        page.getPrefixesList().stream().map(prefix -> new FolderItem(prefix, Optional.empty())));
  }

  private static <T> RangeQuery<T> of(
      RangeRequest.Builder request,
      RangeOptions options,
      Function<RangeResponse, Stream<T>> itemsOf) {
    if (options.pageSize != 0) {
      request.setLimit(options.pageSize);
    }
    return new RangeQuery<>(
        request.build(), options.limit == 0 ? Long.MAX_VALUE : options.limit, itemsOf);
  }

  @Override
  public RangeQuery<T> withConsistency(Consistency consistency) {
    return new RangeQuery<>(
        request.toBuilder().setConsistency(consistency.toProto()).build(), remaining, itemsOf);
  }

  @Override
  public Call<?, ?, Page<T>> page(AsyncKvClient client) {
    return page(client, request.toBuilder());
  }

  @Override
  public Call<?, ?, Page<T>> page(AsyncKvClient client, int size) {
    return page(client, request.toBuilder().setLimit(size));
  }

  private Call<?, ?, Page<T>> page(AsyncKvClient client, RangeRequest.Builder limited) {
    if (remaining < (limited.hasLimit() ? limited.getLimit() : USUAL_PAGE_SIZE)) {
      limited.setLimit((int) remaining);
    }
    return Call.of(
        KvServiceGrpc.getRangeMethod(),
        limited.build(),
        response -> {
          List<T> items = itemsOf.apply(response).limit(remaining).toList();
          return new Page<>(items, client, after(items.size(), response.getNextPageToken()));
        });
  }

  private RangeQuery<T> after(int count, String token) {
    return token.isEmpty() || count == remaining
        ? null
        : new RangeQuery<>(
            request.toBuilder().setPageToken(token).build(), remaining - count, itemsOf);
  }
}
