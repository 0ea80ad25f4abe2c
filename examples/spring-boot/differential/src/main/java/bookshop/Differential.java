package bookshop;

import io.github.kvstore.spring.KvSessionRepository;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.Semaphore;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.cache.CacheManager;
import org.springframework.core.OverridingClassLoader;
import org.springframework.util.Assert;

/** Sends the same requests to the bookshop with and without kvstore, and compares the responses. */
public final class Differential {
  /** As in a packaged application, the bookshop does not run in the system class loader. */
  private static final ClassLoader LOADER =
      new OverridingClassLoader(ClassLoader.getSystemClassLoader()) {
        @Override
        protected boolean isEligibleForOverriding(String name) {
          return name.startsWith("bookshop.");
        }
      };

  private final List<String> transcript = new ArrayList<>();
  private final String origin;

  private Differential(String origin) {
    this.origin = origin;
  }

  public static void main(String[] args) throws Exception {
    Assert.state(
        new CompletableFuture<>().defaultExecutor().equals(ForkJoinPool.commonPool()),
        "CompletableFuture does not use the common pool");
    Thread.currentThread().setContextClassLoader(LOADER);
    List<String> expected = run("reference", args);

    // From here on, a request that needs the common pool times out.
    for (int i = 0; i < ForkJoinPool.getCommonPoolParallelism(); i++) {
      ForkJoinPool.commonPool().execute(new Semaphore(0)::acquireUninterruptibly);
    }
    List<String> actual = run("kvstore", args);

    for (int i = 0; i < expected.size(); i++) {
      Assert.state(
          actual.get(i).equals(expected.get(i)),
          "expected " + expected.get(i) + ", got " + actual.get(i));
    }
    System.out.println(actual.size() + " responses are equal");
  }

  private static List<String> run(String profile, String[] args) throws Exception {
    try (var context =
        new SpringApplicationBuilder(LOADER.loadClass(Bookshop.class.getName()))
            .profiles(profile)
            .run(args)) {
      boolean kvstore = profile.equals("kvstore");
      Assert.state(
          context.containsBean("springSessionRepositoryFilter") == kvstore, "wrong session store");
      Assert.state(
          context.getBean(CacheManager.class).getClass().getName().contains("kvstore") == kvstore,
          "wrong cache");

      var test =
          new Differential(
              "http://127.0.0.1:" + context.getEnvironment().getProperty("local.server.port"));
      test.cachedValues();
      test.transactions();
      test.forms();
      test.failedLogins();
      test.sessionsOfAUser();
      if (kvstore) {
        test.aliasIsNotACookie(context.getBean(KvSessionRepository.class));
      }
      return test.transcript;
    }
  }

  private Browser browser() {
    return new Browser(origin, transcript);
  }

  private void cachedValues() throws Exception {
    Browser visitor = browser();
    for (int misses : List.of(8, 0)) {
      visitor.get("/offer", "2026-03-01T00:30+09:00");
      visitor.get("/book?id=1", "Emma");
      visitor.get("/books?size=2&sort=title", "Dracula");
      visitor.get("/books?size=2&sort=title&page=1", "Ulysses");
      visitor.get("/news?since=0", "Emma");
      visitor.get("/news?since=1700000000000", "Ulysses");
      visitor.get("/courier", "application,application");
      visitor.get("/supplier", "in stock");
      visitor.get("/loads", "loads=" + misses + ";");
    }
  }

  private void transactions() throws Exception {
    Browser editor = browser();
    editor.post("/book", "id=1&title=Draft&commit=false", "200");
    editor.get("/book?id=1", "Emma");

    editor.post("/book", "id=1&title=Persuasion&commit=true", "200");
    editor.get("/book?id=1", "Persuasion");
    editor.get("/loads", "loads=1;");
  }

  private void forms() throws Exception {
    Browser visitor = browser();
    visitor.post("/newsletter", "email=nonsense&months=0", "302");
    visitor.get("/newsletter", "Email nonsense");
    visitor.get("/newsletter", "[]");
    visitor.post("/newsletter", "email=&months=many", "302");
    visitor.get("/newsletter", "typeMismatch many");

    visitor.post("/cart", "title=Emma", "200");
    visitor.post("/cart", "title=Dracula", "200");
    visitor.get("/cart", "[Emma, Dracula]");
    visitor.post("/logout", "", "302");
    visitor.get("/cart", "[]");
  }

  private void failedLogins() throws Exception {
    Browser visitor = browser();
    for (int misses : List.of(1, 0)) {
      visitor.login("eve", "/login?error");
      visitor.get("/login-failure", "LockedException");
      visitor.get("/loads", "loads=" + misses + ";");
    }

    visitor.login("nobody", "/login?error");
    visitor.get("/login-failure", "EmptyResultDataAccessException");
    visitor.login("outage", "/login?error");
    visitor.get("/login-failure", "BadSqlGrammarException");
  }

  private void sessionsOfAUser() throws Exception {
    Browser laptop = browser();
    Browser phone = browser();
    Browser tablet = browser();
    Browser neighbour = browser();
    neighbour.get("/account/sessions", "302 </login>");
    neighbour.login("bob", "/account/sessions?continue");

    laptop.login("ada", "/");
    phone.login("ada", "/");
    tablet.login("ada", "/login?error");
    // A repeated login changes the session id, and does not count towards the limit of two.
    laptop.login("ada", "/");
    laptop.get("/account/sessions", "[current, other]");

    phone.post("/logout", "", "302");
    laptop.get("/account/sessions", "[current]");
    tablet.login("ada", "/");

    laptop.post("/account/logout-everywhere", "", "200");
    laptop.get("/account/sessions", "302 </expired>");
    tablet.get("/account/sessions", "302 </expired>");
    neighbour.get("/account/sessions", "[current]");
  }

  /** The rejection depends on Spring Session's filter, so it is checked on each generation. */
  private void aliasIsNotACookie(KvSessionRepository sessions) throws Exception {
    String alias = sessions.findByPrincipalName("bob").keySet().iterator().next();
    String cookie = Base64.getEncoder().encodeToString(alias.getBytes(StandardCharsets.UTF_8));
    var request =
        HttpRequest.newBuilder(URI.create(origin + "/account/sessions"))
            .header("Cookie", "SESSION=" + cookie)
            .build();

    var response = HttpClient.newHttpClient().send(request, HttpResponse.BodyHandlers.discarding());
    Assert.state(response.statusCode() >= 400, "an alias as a cookie returned " + response);
  }
}
