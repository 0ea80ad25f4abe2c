package io.github.kvstore.client;

import io.github.kvstore.v1.AggregateRequest;
import io.github.kvstore.v1.AggregationServiceGrpc;
import java.util.List;

/** Immutable options for an aggregation: the fields to total, the tests and the grouping. */
public final class AggregateOptions {
  private final QueryOptions selection;
  private final String groupBy; // null for a single group

  private AggregateOptions(QueryOptions selection, String groupBy) {
    this.selection = selection;
    this.groupBy = groupBy;
  }

  /** Totals the parts at up to eight JSON Pointers. Without any, the call only counts. */
  public static AggregateOptions of(String... pointers) {
    return new AggregateOptions(QueryOptions.defaults().withFields(pointers), null);
  }

  /** Returns one group for each value at this JSON Pointer, in the order of the values. */
  public AggregateOptions withGroupBy(String pointer) {
    return new AggregateOptions(selection, Checks.pointer(pointer));
  }

  /** Adds tests that a document must pass. */
  public AggregateOptions withFilter(FieldTest... tests) {
    return new AggregateOptions(selection.withFilter(tests), groupBy);
  }

  /** Adds membership tests that a document must pass. */
  public AggregateOptions withMembership(MembershipTest... tests) {
    return new AggregateOptions(selection.withMembership(tests), groupBy);
  }

  /** Adds JSON Pointers whose strings the tests and the grouping compare case-folded. */
  public AggregateOptions withIgnoreCase(String... pointers) {
    return new AggregateOptions(selection.withIgnoreCase(pointers), groupBy);
  }

  /** Like {@link QueryOptions#withAsTime}, and also for the grouping and the totaled fields. */
  public AggregateOptions withAsTime(String... pointers) {
    return new AggregateOptions(selection.withAsTime(pointers), groupBy);
  }

  /** Uses this index; see {@link QueryOptions#withIndex}. */
  public AggregateOptions withIndex(String name) {
    return new AggregateOptions(selection.withIndex(name), groupBy);
  }

  /** Sets the consistency level. The default is linearizable. */
  public AggregateOptions withConsistency(Consistency consistency) {
    return new AggregateOptions(selection.withConsistency(consistency), groupBy);
  }

  /** Returns the call for the page with this token. Only the last page has groups. */
  Call<?, ?, PartialResult<List<AggregateGroup>>> page(KeyRange keys, String token, Json json) {
    var query = selection.toRequest(keys, json);
    var request =
        AggregateRequest.newBuilder()
            .setPrefix(query.getPrefix())
            .setStartKey(query.getStartKey())
            .setEndKey(query.getEndKey())
            .addAllFilter(query.getFilterList())
            .addAllMembership(query.getMembershipList())
            .addAllFields(query.getFieldsList())
            .addAllIgnoreCase(query.getIgnoreCaseList())
            .addAllAsTime(query.getAsTimeList())
            .setIndex(query.getIndex())
            .setConsistency(query.getConsistency())
            .setPageToken(token);
    if (groupBy != null) {
      request.setGroupBy(groupBy);
    }

    return Call.of(
        AggregationServiceGrpc.getAggregateMethod(),
        request.build(),
        page -> {
          var groups = page.getGroupsList().stream().map(group -> new AggregateGroup(group, json));
          return new PartialResult<>(groups.toList(), page.getNextPageToken());
        });
  }
}
