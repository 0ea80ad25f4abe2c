package io.github.kvstore.client;

import io.github.kvstore.v1.QueryRequest;
import io.github.kvstore.v1.QueryResponse;
import io.github.kvstore.v1.QueryServiceGrpc;
import java.util.List;
import java.util.Optional;
import java.util.function.Function;

/** The unread part of a query, which has at most {@code remaining} entries. */
record QueryCursor(QueryRequest request, long remaining, Json json) implements ScanCursor<Entry> {
  static QueryCursor of(KeyRange range, QueryOptions options, Json json) {
    long limit = options.range.limit;
    return new QueryCursor(
        options.toRequest(range, json).build(), limit == 0 ? Long.MAX_VALUE : limit, json);
  }

  @Override
  public QueryCursor withConsistency(Consistency consistency) {
    return new QueryCursor(
        request.toBuilder().setConsistency(consistency.toProto()).build(), remaining, json);
  }

  @Override
  public Call<?, ?, Page<Entry>> page(AsyncKvClient client) {
    return page(client, limitedRequest());
  }

  @Override
  public Call<?, ?, Page<Entry>> page(AsyncKvClient client, int size) {
    return page(client, request.toBuilder().setLimit((int) Math.min(size, remaining)));
  }

  private Call<?, ?, Page<Entry>> page(AsyncKvClient client, QueryRequest.Builder limited) {
    return call(
        limited,
        response -> {
          List<Entry> entries = entriesOf(response);
          return new Page<>(entries, client, after(entries.size(), response.getNextPageToken()));
        });
  }

  /** Returns the call that reads the single page with this token, whose size is the limit. */
  Call<?, ?, QueryPage> pageAt(String token) {
    var page = limitedRequest();
    page.setPageToken(Checks.text("INVALID_PAGE_TOKEN", "the page token", token));
    if (!request.hasLimit() && remaining != Long.MAX_VALUE) {
      page.setLimit((int) Math.min(remaining, Integer.MAX_VALUE));
    }

    return call(
        page,
        response ->
            new QueryPage(
                entriesOf(response),
                Optional.of(response.getNextPageToken()).filter(next -> !next.isEmpty())));
  }

  Call<?, ?, QueryPlan> explain() {
    return call(limitedRequest().setExplain(true), QueryCursor::planOf);
  }

  /** Returns the call that counts the page with this token. */
  Call<?, ?, PartialResult<Long>> count(String token) {
    if (remaining != Long.MAX_VALUE
        || request.hasLimit()
        || request.getKeysOnly()
        || request.getFieldsCount() > 0) {
      throw Errors.invalid(
          "INVALID_OPTION",
          "withLimit, withPageSize, withKeysOnly and withFields do not apply to queryCount");
    }

    return call(
        request.toBuilder().setCountOnly(true).setPageToken(token),
        response -> new PartialResult<>(response.getCount(), response.getNextPageToken()));
  }

  private QueryRequest.Builder limitedRequest() {
    var limited = request.toBuilder();
    if (remaining < (request.hasLimit() ? request.getLimit() : USUAL_PAGE_SIZE)) {
      limited.setLimit((int) remaining);
    }
    return limited;
  }

  private QueryCursor after(int count, String token) {
    return token.isEmpty() || count == remaining
        ? null
        : new QueryCursor(request.toBuilder().setPageToken(token).build(), remaining - count, json);
  }

  private List<Entry> entriesOf(QueryResponse response) {
    return response.getItemsList().stream()
        .limit(remaining)
        .map(item -> new Entry(item, json))
        .toList();
  }

  private static QueryPlan planOf(QueryResponse response) {
    var plan = response.getPlan();
    return new QueryPlan(
        plan.getIndexesList(),
        plan.getShardsRead(),
        plan.getShardsScanned(),
        plan.getScanReason(),
        plan.getRowsExamined(),
        response.getItemsCount(),
        plan.getEntriesExamined(),
        plan.getRowsSkipped(),
        Optional.of(plan.getAdvice()).filter(command -> !command.isEmpty()));
  }

  private <T> Call<?, ?, T> call(QueryRequest.Builder page, Function<QueryResponse, T> decoder) {
    return Call.of(QueryServiceGrpc.getQueryMethod(), page.build(), decoder);
  }
}
