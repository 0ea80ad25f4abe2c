// An application written for release 0.5.0. Never edit it: if it fails, fix the client.

import static io.github.kvstore.client.FieldExpressions.*;

import io.github.kvstore.client.*;
import java.time.Duration;
import java.util.List;
import java.util.Map;

public class Release050 {
  public record Book(int year, String title, List<String> tags) {}

  public static void main(String[] args) {
    try (KvClient client = KvClient.builder().timeout(Duration.ofMinutes(1)).build()) {
      client.batchPut(
          Map.of(
              "book/1", new Book(1990, "b", List.of("Rust")),
              "book/2", new Book(2020, "c", List.of()),
              "book/3", new Book(1990, "a", List.of("RUST"))));
      client.createIndex("newest", IndexOptions.of("book/", descending("/year"), "/title"));
      client.createIndex("tagged", IndexOptions.of("book/", nocase(each("/tags"))));

      KeyRange books = KeyRange.prefix("book/");
      QueryOptions newest = QueryOptions.sort("-/year", "/title");
      Release040.expect(List.of("book/2", "book/3", "book/1"), client.query(books, newest).map(Entry::key).toList());
      Release040.expect(true, client.profile(books, newest).entriesExamined() >= 3);

      QueryOptions tagged = QueryOptions.defaults().withMembership(MembershipTest.contains("/tags", "rust"));
      Release040.expect(2L, client.queryCount(books, tagged.withIgnoreCase("/tags").withIndex("tagged")));
      Release040.expect(true, client.indexStats().get(0).reads().isPresent());
    }
  }
}
