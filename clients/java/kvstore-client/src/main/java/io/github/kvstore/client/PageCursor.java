package io.github.kvstore.client;

import java.util.Collections;
import java.util.Iterator;
import java.util.Spliterator;
import java.util.Spliterators;
import java.util.function.Consumer;
import java.util.stream.Stream;
import java.util.stream.StreamSupport;

/** The unread part of a paged range, query or history. */
interface PageCursor<T> {
  /** The server's default page size, unless its operator has changed it. */
  int USUAL_PAGE_SIZE = 1000;

  /** Returns the call that reads the next page. */
  Call<?, ?, Page<T>> page(AsyncKvClient client);

  default Stream<T> stream(KvClient client) {
    var pages =
        new Spliterators.AbstractSpliterator<T>(
            Long.MAX_VALUE, Spliterator.ORDERED | Spliterator.NONNULL) {
          private PageCursor<T> rest = PageCursor.this;
          private Iterator<T> items = Collections.emptyIterator();

          @Override
          public boolean tryAdvance(Consumer<? super T> action) {
            while (!items.hasNext()) {
              if (rest == null) {
                return false;
              }
              Page<T> page = client.execute(rest.page(client.async()));
              items = page.items().iterator();
              rest = page.rest;
            }
            action.accept(items.next());
            return true;
          }
        };
    return StreamSupport.stream(pages, false);
  }
}
