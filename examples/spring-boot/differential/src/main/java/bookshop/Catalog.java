package bookshop;

import com.fasterxml.jackson.annotation.JsonIgnore;
import com.fasterxml.jackson.annotation.JsonProperty;
import java.math.BigDecimal;
import java.time.OffsetDateTime;
import java.util.ArrayList;
import java.util.Date;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import org.springframework.cache.annotation.CacheEvict;
import org.springframework.cache.annotation.Cacheable;
import org.springframework.data.domain.Page;
import org.springframework.data.domain.Pageable;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.stereotype.Service;

/** Cached queries whose results do not survive a round trip through the HTTP mapper. */
@Service
class Catalog {
  static class Account {
    public String name;
    @JsonIgnore public boolean locked;
  }

  static class Delivery {
    public int days = 3;
  }

  static class Express extends Delivery {
    public String courier = "bicycle";
  }

  static class Offer {
    @JsonProperty(access = JsonProperty.Access.READ_ONLY)
    public Long id;

    public OffsetDateTime ends;
    public Delivery delivery;
    public Map<String, Object> terms;
    private final List<String> tags = new ArrayList<>();

    public List<String> getTags() {
      return List.copyOf(tags);
    }
  }

  private final AtomicInteger loads = new AtomicInteger();
  private final Books books;
  private final JdbcTemplate jdbc;

  Catalog(Books books, JdbcTemplate jdbc) {
    this.books = books;
    this.jdbc = jdbc;
  }

  /** Returns the number of cache misses since the last call. */
  public int takeLoads() {
    return loads.getAndSet(0);
  }

  @Cacheable("accounts")
  public Account account(String name) {
    String table = name.equals("outage") ? "missing_table" : "account";
    var account = new Account();
    account.name = name;
    account.locked =
        jdbc.queryForObject("select locked from " + table + " where name = ?", Boolean.class, name);
    return loaded(account);
  }

  @Cacheable("offers")
  public Offer offer() {
    var offer = new Offer();
    offer.id = 7L;
    offer.ends = OffsetDateTime.parse("2026-03-01T00:30+09:00");
    offer.delivery = new Express();
    offer.terms = Map.of("rate", new BigDecimal("0.12345678901234567890"), "limit", 1L);
    offer.tags.add("spring");
    return loaded(offer);
  }

  @Cacheable("rows")
  public Map<String, Object> row(long id) {
    return loaded(jdbc.queryForMap("select * from book where id = ?", id));
  }

  @CacheEvict(cacheNames = "rows", key = "#id")
  public void rename(long id, String title) {
    jdbc.update("update book set title = ? where id = ?", title, id);
  }

  @Cacheable("pages")
  public Page<Books.Book> page(Pageable request) {
    return loaded(books.findAll(request));
  }

  @Cacheable("news")
  public List<String> since(Date date) {
    return loaded(
        jdbc.queryForList(
            "select title from book where published > ? order by id", String.class, date));
  }

  @Cacheable("couriers")
  public CompletableFuture<String> courier() {
    return loaded(CompletableFuture.completedFuture(classLoader()));
  }

  @Cacheable(cacheNames = "suppliers", sync = true)
  public CompletableFuture<String> supplier() {
    return loaded(CompletableFuture.completedFuture("in stock"));
  }

  /** In a packaged application, the system class loader cannot see the application's classes. */
  static String classLoader() {
    ClassLoader loader = Thread.currentThread().getContextClassLoader();
    return ClassLoader.getSystemClassLoader().equals(loader) ? "system" : "application";
  }

  private <T> T loaded(T value) {
    loads.incrementAndGet();
    return value;
  }
}
