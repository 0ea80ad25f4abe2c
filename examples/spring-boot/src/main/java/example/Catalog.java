package example;

import io.github.kvstore.client.KeyRange;
import io.github.kvstore.client.KvClient;
import io.github.kvstore.client.LockLostException;
import io.github.kvstore.client.LockOptions;
import java.time.Duration;
import java.util.List;
import org.springframework.cache.annotation.CacheEvict;
import org.springframework.cache.annotation.Cacheable;
import org.springframework.http.HttpStatus;
import org.springframework.stereotype.Service;
import org.springframework.web.server.ResponseStatusException;

/** Stores products as JSON documents. */
@Service
public class Catalog {
  public record Product(String name, int stock) {}

  private final KvClient kv;

  Catalog(KvClient kv) {
    this.kv = kv;
  }

  /** Stands in for an expensive query. All instances share the cached result. */
  @Cacheable(cacheNames = "catalog", sync = true)
  public List<Product> products() {
    return kv.range(KeyRange.prefix("product/")).map(entry -> entry.value(Product.class)).toList();
  }

  /**
   * Adds one item to the stock. {@code kv.transact} would suffice here, but a lock can also cover
   * work outside kvstore, such as an order to a supplier.
   */
  @CacheEvict(cacheNames = "catalog", allEntries = true)
  public Product restock(String name) {
    String key = "product/" + name;
    try (var lock =
        kv.lock("lock/" + key, LockOptions.defaults().withTimeout(Duration.ofSeconds(30)))) {
      // The commit fails if this instance has lost the lock, for example in a long pause.
      return lock.transact(tx -> {
        var product =
            new Product(name, tx.get(key, Product.class).map(Product::stock).orElse(0) + 1);
        tx.put(key, product);
        return product;
      });
    } catch (LockLostException e) {
      throw new ResponseStatusException(
          HttpStatus.CONFLICT, "the lock was lost; check the stock", e);
    }
  }
}
