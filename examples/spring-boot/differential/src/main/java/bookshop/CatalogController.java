package bookshop;

import java.util.Date;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import org.springframework.data.domain.Page;
import org.springframework.data.domain.Pageable;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestParam;
import org.springframework.web.bind.annotation.RestController;

@RestController
class CatalogController {
  private final Catalog catalog;
  private final TransactionTemplate transactions;

  CatalogController(Catalog catalog, TransactionTemplate transactions) {
    this.catalog = catalog;
    this.transactions = transactions;
  }

  @GetMapping("/loads")
  String loads() {
    return "loads=" + catalog.takeLoads() + ";";
  }

  @GetMapping("/offer")
  List<Object> offer() {
    Catalog.Offer offer = catalog.offer();
    return List.of(
        offer.id,
        offer.getTags(),
        offer.ends.toString(),
        offer.delivery,
        new TreeMap<>(offer.terms),
        offer.terms.get("limit").getClass().getName());
  }

  @GetMapping("/book")
  List<Object> book(@RequestParam long id) {
    Map<String, Object> row = catalog.row(id);
    return List.of(row.get("title"), row);
  }

  @PostMapping("/book")
  void rename(@RequestParam long id, @RequestParam String title, @RequestParam boolean commit) {
    transactions.executeWithoutResult(transaction -> {
      catalog.rename(id, title);
      // After an immediate eviction, this would cache the uncommitted title.
      catalog.row(id);
      if (!commit) {
        transaction.setRollbackOnly();
      }
    });
  }

  @GetMapping("/books")
  List<Object> books(Pageable request) {
    Page<Books.Book> page = catalog.page(request);
    return List.of(
        page.getContent(), page.getTotalElements(), page.hasNext(), page.getPageable().toString());
  }

  @GetMapping("/news")
  @SuppressWarnings("JavaUtilDate") // The cache must accept this class as a key.
  List<String> news(@RequestParam long since) {
    return catalog.since(new Date(since));
  }

  @GetMapping("/courier")
  CompletableFuture<String> courier() {
    return catalog.courier().thenApply(loader -> loader + "," + Catalog.classLoader());
  }

  @GetMapping("/supplier")
  CompletableFuture<String> supplier() {
    return catalog.supplier();
  }
}
