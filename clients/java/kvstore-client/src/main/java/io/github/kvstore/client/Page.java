package io.github.kvstore.client;

import java.util.List;
import java.util.concurrent.CompletableFuture;

/** One page of an asynchronous range read, query or history. */
public final class Page<T> {
  private final List<T> items;
  private final AsyncKvClient client;
  final PageCursor<T> rest; // null on the last page

  Page(List<T> items, AsyncKvClient client, PageCursor<T> rest) {
    this.items = items;
    this.client = client;
    this.rest = rest;
  }

  /** Returns the items. With a filter, a page may be empty although another page follows. */
  public List<T> items() {
    return items;
  }

  /** Returns whether another page follows. */
  public boolean hasNext() {
    return rest != null;
  }

  /** Fetches the next page, or throws {@link IllegalStateException} on the last page. */
  public CompletableFuture<Page<T>> next() {
    if (rest == null) {
      throw new IllegalStateException("this is the last page");
    }
    return client.submit(() -> rest.page(client));
  }
}
