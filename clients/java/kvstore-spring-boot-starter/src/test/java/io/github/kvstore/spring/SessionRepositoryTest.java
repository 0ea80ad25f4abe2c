package io.github.kvstore.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.awaitility.Awaitility.await;

import io.github.kvstore.client.Entry;
import io.github.kvstore.client.FieldTest;
import io.github.kvstore.client.KeyRange;
import io.github.kvstore.client.KvClient;
import io.github.kvstore.client.KvTest;
import io.github.kvstore.client.KvTestServer;
import io.github.kvstore.client.QueryOptions;
import io.github.kvstore.client.QueryPlan;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.springframework.security.authentication.UsernamePasswordAuthenticationToken;
import org.springframework.security.core.context.SecurityContextImpl;

@KvTest
@EnabledIfEnvironmentVariable(named = "KVSTORE", matches = ".+")
class SessionRepositoryTest {
  private final String prefix = "test/" + UUID.randomUUID() + "/";
  private final KvTestServer server;
  private final KvClient client;
  private final KvSessionRepository sessions;

  SessionRepositoryTest(KvTestServer server) {
    this.server = server;
    client = server.clientBuilder().timeout(Duration.ofSeconds(30)).build();
    sessions = new KvSessionRepository(client, prefix, List.of(), getClass().getClassLoader());
  }

  @AfterEach
  void close() {
    client.close();
  }

  private String create() {
    KvHttpSession session = sessions.createSession();
    session.setAttribute("user", "ada");
    session.removeAttribute("never set");
    sessions.save(session);
    return session.getId();
  }

  /** Loads a session as the servlet filter does. */
  private KvHttpSession request(String id) {
    KvHttpSession session = sessions.findById(id);
    session.setLastAccessedTime(Instant.now());
    return session;
  }

  private Entry stored() {
    List<Entry> entries = client.range(KeyRange.prefix(prefix)).toList();
    assertThat(entries).hasSize(1);
    return entries.get(0);
  }

  @Test
  void accessRestartsTheTimeout() {
    String id = create();
    assertThat(stored().key()).doesNotContain(id);
    assertThat(stored().ttl()).isPresent();
    client.touch(stored().key(), Duration.ofMinutes(5));
    KvHttpSession session = request(id);
    sessions.save(session);
    assertThat(stored().ttl().orElseThrow().toMinutes()).isBetween(28L, 30L);
    assertThat(sessions.findById(id).getLastAccessedTime())
        .isEqualTo(session.getLastAccessedTime());

    long version = stored().version();
    sessions.save(session);
    assertThat(stored().version()).isEqualTo(version);
  }

  @Test
  void idleSessionsExpire() {
    KvHttpSession session = request(create());
    session.setMaxInactiveInterval(Duration.ofSeconds(1));
    sessions.save(session);
    await().atMost(Duration.ofSeconds(60)).until(() -> sessions.findById(session.getId()) == null);
  }

  @Test
  void concurrentRequestsKeepEachOthersChanges() {
    String id = create();
    List<KvHttpSession> requests = List.of(request(id), request(id), request(id));
    requests.get(0).setAttribute("a/~", 1);
    requests.get(0).removeAttribute("user");
    requests.get(1).setAttribute("b", 2);
    requests.get(1).setMaxInactiveInterval(Duration.ofSeconds(-1));
    requests.get(2).setAttribute("c", 3);
    requests.forEach(sessions::save);
    assertThat(request(id).getAttributeNames()).containsOnly("a/~", "b", "c");
    assertThat(request(id).getMaxInactiveInterval()).isNegative();
    assertThat(stored().ttl()).isEmpty();
  }

  @Test
  void slowRequestsDoNotReviveASessionAfterLogout() {
    String id = create();
    List<KvHttpSession> requests = List.of(request(id), request(id), request(id));
    sessions.deleteById(id);
    requests.get(0).setAttribute("a", 1);
    requests.get(1).setMaxInactiveInterval(Duration.ofHours(1));
    requests.get(2).changeSessionId();
    requests.forEach(sessions::save);
    assertThat(client.count(KeyRange.prefix(prefix))).isZero();
  }

  @Test
  void changingTheIdInvalidatesTheOldId() {
    String id = create();
    KvHttpSession login = request(id);
    KvHttpSession slow = request(id);
    slow.setAttribute("before", 1);
    sessions.save(slow);
    String newId = login.changeSessionId();
    slow.setAttribute("after", 1);
    sessions.save(slow);
    assertThat(sessions.findById(id)).isNull();
    assertThat(stored().ttl()).isPresent();
    login.setAttribute("role", "admin");
    sessions.save(login);
    assertThat(request(newId).getAttributeNames()).containsOnly("user", "before", "role");
  }

  private static SecurityContextImpl context(String user) {
    return new SecurityContextImpl(
        UsernamePasswordAuthenticationToken.authenticated(user, null, List.of()));
  }

  private KvHttpSession login(String id, String user) {
    KvHttpSession session = request(id);
    session.setAttribute("SPRING_SECURITY_CONTEXT", context(user));
    sessions.save(session);
    return session;
  }

  private String onlySessionOf(String user) {
    var found = sessions.findByPrincipalName(user).keySet();
    assertThat(found).hasSize(1);
    return found.iterator().next();
  }

  @Test
  void searchFollowsLoginsIdChangesDeletesAndExpiry() {
    KvHttpSession other = login(create(), "ada/2");
    String id = login(create(), "ada").changeSessionId();
    assertThat(sessions.findById(onlySessionOf("ada"))).isNotNull();

    KvHttpSession slow = request(id);
    login(id, "bob");
    sessions.save(slow);
    assertThat(sessions.findByPrincipalName("ada")).isEmpty();

    sessions.deleteById(onlySessionOf("bob"));
    assertThat(sessions.findById(id)).isNull();
    assertThat(sessions.findByPrincipalName("bob")).isEmpty();

    other.setMaxInactiveInterval(Duration.ofSeconds(1));
    sessions.save(other);
    await()
        .atMost(Duration.ofSeconds(60))
        .until(() -> sessions.findByPrincipalName("ada/2").isEmpty());
  }

  @Test
  void searchFindsSessionsOfRelease030() throws Exception {
    String document =
        """
        {"created":"2026-01-01T00:00:00Z","accessed":"2026-01-01T00:00:00Z",
         "maxInactiveInterval":"PT-1S","attributes":{"SPRING_SECURITY_CONTEXT":"%s"}}
        """
            .formatted(AttributeCodecTest.serialize(context("ada")));
    client.putText(prefix + Keys.sha256("old"), document);
    String alias = onlySessionOf("ada");
    assertThat(sessions.findByPrincipalName("bob")).isEmpty();

    sessions.save(request("old"));
    assertThat(stored().text()).contains(Keys.sha256("ada"));

    client.putText(prefix + "other-application/" + Keys.sha256("old"), document);
    assertThat(onlySessionOf("ada")).isEqualTo(alias);
  }

  @Test
  void theDocumentedIndexMakesSearchesIndependentOfOtherSessions() throws Exception {
    login(create(), "ada");
    String name = KvSessionRepository.PRINCIPAL_NAME_INDEX_NAME;
    storeAsRelease030(Map.of(name, "ada"));
    storeAsRelease030(Map.of("SPRING_SECURITY_CONTEXT", context("ada")));
    storeAsRelease030(Map.of(name, "ada", "SPRING_SECURITY_CONTEXT", context("bob")));
    addOtherSessions(500);

    var expected = sessions.findByPrincipalName("ada").keySet();
    assertThat(expected).hasSize(4);
    assertThat(rowsExaminedBySearch("ada")).isGreaterThan(3_000);

    try {
      createDocumentedIndex();
      long rows = rowsExaminedBySearch("ada");
      assertThat(rows).isLessThan(500);

      addOtherSessions(500);
      // The cost of choosing a plan can vary slightly with the random keys.
      assertThat(rowsExaminedBySearch("ada")).isLessThan(rows + 100);
      assertThat(sessions.findByPrincipalName("ada")).containsOnlyKeys(expected);
    } finally {
      client.dropIndex("sessions-by-user");
    }
  }

  private void storeAsRelease030(Map<String, Object> attributes) {
    KvHttpSession session = sessions.createSession();
    attributes.forEach(session::setAttribute);
    sessions.save(session);
    client.mergePatchText(prefix + Keys.sha256(session.getId()), "{\"principal\":null}");
  }

  /** Adds this many copies both of an anonymous session and of another user's session. */
  private void addOtherSessions(int count) {
    for (String id : List.of(create(), login(create(), "bob").getId())) {
      String document = client.get(prefix + Keys.sha256(id)).orElseThrow().text();
      Map<String, String> copies = new HashMap<>();
      for (int i = 0; i < count; i++) {
        copies.put(prefix + Keys.sha256(id + i), document);
      }
      client.batchPutText(copies);
    }
  }

  /** Runs the manual's command with this test's prefix. */
  private void createDocumentedIndex() throws Exception {
    String manual = Files.readString(Path.of("../../../docs/spring-boot.md"));
    int start = manual.indexOf("kvstore index create");
    String command = manual.substring(start, manual.indexOf("```", start));

    String script =
        command.replace("kvstore index", "\"$KVSTORE\" index").replace("spring/session/", prefix);
    var builder = new ProcessBuilder("sh", "-c", script).redirectErrorStream(true);
    builder.environment().put("KVSTORE_ENDPOINTS", server.endpoint());
    builder.environment().remove("KVSTORE_SECURITY_DIR");

    Process shell = builder.start();
    String output = new String(shell.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
    assertThat(shell.waitFor()).as(output).isZero();
  }

  /** Counts both documents and index entries. */
  private long rowsExaminedBySearch(String user) {
    long rows = 0;
    for (FieldTest[] filter : KvSessionRepository.searchFilters(user)) {
      QueryPlan plan = client.explain(KeyRange.prefix(prefix), QueryOptions.filter(filter));
      rows += plan.rowsExamined() + plan.entriesExamined();
    }
    return rows;
  }

  @Test
  void neitherDocumentsNorAliasesRevealACookie() {
    String id = login(create(), "ada").getId();
    String alias = onlySessionOf("ada");

    assertThat(stored().text() + alias).doesNotContain(id);
    assertThatThrownBy(() -> request(alias)).hasMessageContaining("cookie");
    assertThat(sessions.findById("alias-" + Keys.sha256(id) + "-" + "0".repeat(16))).isNull();
  }

  @Test
  void unreadableSessionsAndMalformedIdsAreNotFound() {
    String id = create();
    client.mergePatchText(stored().key(), "{\"attributes\":{\"a\":\"AAAA\"}}");
    assertThat(sessions.findById(id)).isNull();
    assertThat(sessions.findById("x".repeat(9000))).isNull();
  }
}
