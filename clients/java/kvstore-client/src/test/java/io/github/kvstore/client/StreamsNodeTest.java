package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.time.Duration;
import java.util.ArrayList;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.function.Consumer;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;

/** Tests streams, leases and locks against a real node. */
@Timeout(60)
@KvTest
@EnabledIfEnvironmentVariable(named = "KVSTORE", matches = ".+")
class StreamsNodeTest {
  record User(String name, int age) {}

  private final KvTestServer server;
  private final KvClient client;
  private final String prefix = "java-" + UUID.randomUUID() + "/";
  private final String key = prefix + "a";

  StreamsNodeTest(KvTestServer server) {
    this.server = server;
    client = server.clientBuilder().timeout(Duration.ofSeconds(30)).build();
  }

  @AfterEach
  void close() {
    client.close();
  }

  @Test
  void watchDeliversTypedDocumentsAndResumesFromAToken() {
    String token;
    try (var watch = client.watch(WatchOptions.prefix(prefix))) {
      client.put(key, new User("Ada", 36));
      Change change = watch.take();
      assertThat(change.value(User.class)).contains(new User("Ada", 36));
      token = change.token();
    }
    client.delete(key);
    try (var changes = client.watch(WatchOptions.prefix(prefix).withToken(token)).stream()) {
      assertThat(changes.map(Change::kind).filter(kind -> kind != Change.Kind.PUT).findFirst())
          .contains(Change.Kind.DELETED);
    }
  }

  @Test
  void holdersDetectARevocationLongBeforeTheirNextRenewal() throws Exception {
    var options = LockOptions.defaults().withTtl(Duration.ofMinutes(10));
    for (KvLock lock :
        List.of(client.lock(key, options), client.election(prefix + "b").campaign(1, options))) {
      client.revokeLease(lock.lease().id());
      assertThat(lock.lease().lost().get()).isInstanceOf(LeaseNotFoundException.class);
    }
  }

  @Test
  void listenersShareOneThreadAndMayMakeBlockingCalls() throws Exception {
    ExecutorService executor = Executors.newSingleThreadExecutor();
    try (var shared = server.clientBuilder().executor(executor).build()) {
      var delivered = new CountDownLatch(120); // More streams than one connection carries.
      var subscriptions =
          Stream.generate(() ->
                  shared.watch(
                      WatchOptions.key(key),
                      change -> shared.get(key).ifPresent(entry -> delivered.countDown())))
              .limit(120)
              .toList();
      client.put(key, 1);
      delivered.await();
      for (Subscription subscription : subscriptions) {
        subscription.close();
        subscription.done().get();
      }
    } finally {
      executor.shutdown();
    }
  }

  @Test
  void cacheFollowsAFilteredPrefix() throws Exception {
    client.put(key, new User("Ada", 36));
    try (var adults =
        client.cache(
            prefix,
            User.class,
            CacheOptions.defaults().withFilter(FieldTest.greater("/age", 17)))) {
      assertThat(adults.get(key)).contains(new User("Ada", 36));
      client.put(key, new User("Ada", 3));
      ScriptedCluster.waitUntil(() -> adults.size() == 0);
    }
  }

  @Test
  void scanMatchesRange() {
    client.batchPut(
        IntStream.range(0, 2500).boxed().collect(Collectors.toMap(i -> prefix + i, i -> i)));
    client.putRaw(key, new byte[1 << 20]);
    assertThat(client.scan(KeyRange.prefix(prefix)).toList())
        .hasSize(2501)
        .isEqualTo(client.range(KeyRange.prefix(prefix)).toList());
  }

  @Test
  void onlyARangeSeesWritesAfterItsFirstEntry() {
    client.batchPut(
        IntStream.range(1000, 2500).boxed().collect(Collectors.toMap(i -> prefix + i, i -> i)));
    List<Entry> before = client.range(KeyRange.prefix(prefix)).toList();

    var scanned = new ArrayList<Entry>();
    var ranged = new ArrayList<Entry>();
    Iterator<Entry> scan = client.scan(KeyRange.prefix(prefix)).iterator();
    Iterator<Entry> range = client.range(KeyRange.prefix(prefix)).iterator();
    scanned.add(scan.next());
    ranged.add(range.next());

    client.batchPut(Map.of(prefix + 2400, 0, prefix + "new", 0));
    scan.forEachRemaining(scanned::add);
    range.forEachRemaining(ranged::add);
    assertThat(scanned).isEqualTo(before);
    assertThat(ranged).hasSize(1501).isEqualTo(client.range(KeyRange.prefix(prefix)).toList());
  }

  @Test
  void closingALeaseDeletesItsKeys() {
    long other = client.grantLease(Duration.ofMinutes(1));
    Lease lease = client.lease(Duration.ofMinutes(1));
    client.put(key, 1, PutOptions.lease(lease.id()));
    assertThat(client.getLeaseWithKeys(lease.id()).orElseThrow().keys()).containsExactly(key);
    assertThat(client.listLeases(1).map(LeaseInfo::id)).contains(other, lease.id());
    lease.close();
    assertThat(client.get(key)).isEmpty();
    assertThat(client.getLease(lease.id())).isEmpty();
    assertThat(client.renewLeases(other, lease.id())).containsExactly(lease.id());
    assertThat(client.revokeLease(other)).isTrue();
  }

  @Test
  void lockSerializesIncrementsWithIncreasingTokens() throws Exception {
    List<Long> tokens = new CopyOnWriteArrayList<>();
    Consumer<KvLock> increment =
        lock -> {
          try (lock) {
            tokens.add(lock.token());
            client.put(key, client.get(key, Integer.class).orElse(0) + 1);
          }
        };
    for (var worker :
        Stream.generate(() -> client.async().lock(prefix + "lock").thenAccept(increment))
            .limit(20)
            .toList()) {
      worker.get();
    }
    assertThat(client.get(key, Integer.class)).contains(20);
    assertThat(tokens).isSorted().doesNotHaveDuplicates();
  }

  @Test
  void evictedHolderIsFencedAndCannotReleaseItsSuccessor() {
    KvLock evicted = client.lock(key);
    Txn guarded = Txn.create().when(evicted.guard()).then(Op.put(prefix + "b", 1));
    assertThat(client.txn(guarded).succeeded()).isTrue();
    client.revokeLease(evicted.lease().id());
    try (KvLock successor = client.tryLock(key).orElseThrow()) {
      assertThat(client.txn(guarded).succeeded()).isFalse();
      evicted.release();
      assertThat(client.get(key).map(Entry::version)).contains(successor.token());
    }
  }

  @Test
  void lostLockFailsItsTransactionsAndItsBlock() {
    KvLock lock = client.lock(key);
    lock.transactWithoutResult(tx -> {
      tx.add(prefix + "b", 1, AddOptions.pointer("/x"));
      tx.add(prefix + "b", 2, AddOptions.pointer("/y"));
    });
    client.revokeLease(lock.lease().id());

    List<Runnable> uses =
        List.of(
            () -> lock.transactWithoutResult(tx -> tx.delete(prefix + "b")),
            () -> lock.transact(tx -> tx.get(prefix + "b")),
            lock::close);
    for (Runnable use : uses) {
      assertThatThrownBy(use::run)
          .isInstanceOf(LockLostException.class)
          .hasFieldOrPropertyWithValue("metadata", Map.of("key", key));
    }
    assertThat(client.get(prefix + "b", Object.class)).contains(Map.of("x", 1, "y", 2));
  }

  @Test
  void releasedLockAndLostLeadershipEndTheirBlocksNormally() {
    try (KvLock lock = client.lock(key)) {
      client.delete(key);
      lock.release();
    }
    try (Leadership leadership = client.election(key).campaign(1)) {
      client.revokeLease(leadership.lease().id());
    }
  }

  @Test
  void resumeStartsWithTheStateOrContinuesAfterItsToken() throws Exception {
    client.put(key, 1);
    var options = WatchOptions.key(key).withProgress();
    String saved;
    try (var watch = client.watch(options.withResume(null))) {
      assertThat(watch.take().value(Integer.class)).contains(1);
      saved = watch.take().token();
    }

    client.put(key, 2);
    client.put(key, 3);
    try (var watch = client.watch(WatchOptions.key(key).withResume(saved))) {
      assertThat(
              watch.stream()
                  .map(change -> change.value(Integer.class).orElseThrow())
                  .filter(n -> n > 1)
                  .findFirst())
          .contains(2);
    }
    assertThatThrownBy(() -> client.watch(options.withResume(saved).withState()))
        .isInstanceOf(InvalidArgumentException.class);
  }

  @Test
  void rangesScansAndCountsTestMembership() {
    for (int first = 0; first < 2_400; first += 600) {
      client.batchPut(
          IntStream.range(first, first + 600)
              .boxed()
              .collect(Collectors.toMap(n -> prefix + n, n -> List.of(n % 2))));
    }
    KeyRange all = KeyRange.prefix(prefix);
    var odd = MembershipTest.contains("", 1);
    var options = RangeOptions.defaults().withMembership(odd);

    assertThat(client.scan(all, options).map(Entry::key).toList())
        .hasSize(1_200)
        .isEqualTo(client.range(all, options).map(Entry::key).toList());
    assertThat(client.count(all, CountOptions.defaults().withMembership(odd))).isEqualTo(1_200);
    assertThatThrownBy(() -> client.listFolder(all, "/", options))
        .isInstanceOf(InvalidArgumentException.class);
  }

  @Test
  void resigningElectsTheNextCandidate() throws Exception {
    Election election = client.election(key);
    try (var leaders = election.observe()) {
      Leadership ada = election.campaign("ada");
      var bob = client.async().election(key).campaign("bob");
      assertThat(election.leader(String.class)).contains("ada");
      ada.resign();
      assertThat(
              leaders.stream()
                  .limit(4)
                  .map(leader -> leader.map(entry -> entry.value(String.class)).orElse("none"))
                  .toList())
          .containsExactly("none", "ada", "none", "bob");
      bob.get().releaseAsync().get();
    }
  }

  @Test
  void sessionKeepsTheOrderOfOneKeyAndSurvivesErrors() throws Exception {
    KvSession session = client.session(16);
    var missing = session.get(key);
    var rejected = session.put(key, 0, PutOptions.ifVersion(7));
    var writes =
        IntStream.range(0, 300).mapToObj(i -> session.put(key, new User("Ada", i))).toList();
    session.mergePatch(key, Map.of("name", "Bob"));
    var last = session.get(key, User.class);
    assertThat(session.revokeLease(session.grantLease(Duration.ofMinutes(1)).get()).get()).isTrue();
    session.close();
    assertThat(missing.get()).isEmpty();
    assertThat(writes.stream().map(CompletableFuture::join)).isSorted();
    assertThat(last.get()).contains(new User("Bob", 299));
    ScriptedCluster.assertFails(rejected, VersionMismatchException.class);
    ScriptedCluster.assertFails(session.get(key), ClientClosedException.class);
  }
}
