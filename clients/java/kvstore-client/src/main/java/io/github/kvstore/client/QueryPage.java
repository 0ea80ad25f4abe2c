package io.github.kvstore.client;

import java.util.List;
import java.util.Optional;

/**
 * One page of a query.
 *
 * @param entries the matching entries, which may be empty although another page follows
 * @param nextPageToken the token of the next page; empty on the last page
 */
public record QueryPage(List<Entry> entries, Optional<String> nextPageToken) {
  /** Copies the entries, so that the record is immutable. */
  public QueryPage {
    entries = List.copyOf(entries);
  }
}
