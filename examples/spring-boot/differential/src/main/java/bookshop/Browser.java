package bookshop;

import java.net.CookieManager;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.List;
import org.springframework.util.Assert;

/** An HTTP client with its own cookies, which checks responses and appends them to a transcript. */
final class Browser {
  private final HttpClient http =
      HttpClient.newBuilder()
          .cookieHandler(new CookieManager())
          .version(HttpClient.Version.HTTP_1_1)
          .build();
  private final String origin;
  private final List<String> transcript;

  Browser(String origin, List<String> transcript) {
    this.origin = origin;
    this.transcript = transcript;
  }

  void get(String path, String expected) throws Exception {
    check(send(request(path)), expected);
  }

  void post(String path, String form, String expected) throws Exception {
    String token = send(request("/csrf")).body();
    var request =
        request(path)
            .header("Content-Type", "application/x-www-form-urlencoded")
            .POST(HttpRequest.BodyPublishers.ofString(form + "&_csrf=" + token));
    check(send(request), expected);
  }

  void login(String user, String target) throws Exception {
    post("/login", "password=secret&username=" + user, "302 <" + target + ">");
  }

  private HttpRequest.Builder request(String path) {
    return HttpRequest.newBuilder(URI.create(origin + path)).timeout(Duration.ofSeconds(60));
  }

  private HttpResponse<String> send(HttpRequest.Builder request) throws Exception {
    return http.send(request.build(), HttpResponse.BodyHandlers.ofString());
  }

  private void check(HttpResponse<String> response, String expected) {
    String location = response.headers().firstValue("Location").orElse("").replace(origin, "");
    String result = response.statusCode() + " <" + location + "> " + response.body();
    String line = response.request().method() + " " + response.uri().getPath() + ": " + result;

    Assert.state(
        response.statusCode() < 400 && result.contains(expected), line + " lacks " + expected);
    transcript.add(line);
  }
}
