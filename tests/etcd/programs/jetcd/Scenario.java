import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.DeleteOption;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.LeaseOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.support.Observers;
import io.etcd.jetcd.watch.WatchEvent;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.ArrayBlockingQueue;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Future;

/** Uses jetcd's services at the given URLs, and prints the name of each step that passed. */
public final class Scenario {
  private static final int TIMEOUT_SECONDS = 60;
  private static final GetOption PREFIX = GetOption.builder().isPrefix(true).build();

  private final Client client;
  private final KV kv;

  private Scenario(Client client) {
    this.client = client;
    this.kv = client.getKVClient();
  }

  public static void main(String[] urls) {
    int status = 0;
    try (Client client = Client.builder().endpoints(urls).build()) {
      var scenario = new Scenario(client);
      scenario.keys();
      scenario.watch();
      scenario.lease();
      scenario.lock();
      scenario.election();
    } catch (Exception | AssertionError error) {
      error.printStackTrace();
      status = 1;
    }

    // Threads of Vert.x would keep the JVM alive.
    System.exit(status);
  }

  private void keys() throws Exception {
    var key = bytes("account/1");
    long created = await(kv.put(key, bytes("100"))).getHeader().getRevision();
    var unchanged = new Cmp(key, Cmp.Op.EQUAL, CmpTarget.modRevision(created));
    var withdraw = Op.put(key, bytes("70"), PutOption.DEFAULT);
    expect(true, await(kv.txn().If(unchanged).Then(withdraw).commit()).isSucceeded());
    expect(false, await(kv.txn().If(unchanged).Then(withdraw).commit()).isSucceeded());

    var past = GetOption.builder().withRevision(created).build();
    expect(bytes("70"), await(kv.get(key)).getKvs().get(0).getValue());
    expect(bytes("100"), await(kv.get(key, past)).getKvs().get(0).getValue());

    var binary = ByteSequence.from(new byte[] {0, -1, -128, 1});
    await(kv.put(bytes("account/").concat(binary), binary));
    var first = await(kv.get(bytes("account/"), PREFIX)).getKvs().get(0);
    expect(bytes("account/").concat(binary), first.getKey());
    expect(binary, first.getValue());

    var all = DeleteOption.builder().isPrefix(true).build();
    expect(2L, await(kv.delete(bytes("account/"), all)).getDeleted());
    System.out.println("kv");
  }

  private void watch() throws Exception {
    var key = bytes("config/color");
    long start = await(kv.put(key, bytes("red"))).getHeader().getRevision();
    BlockingQueue<WatchEvent> events = new ArrayBlockingQueue<>(16);
    var options = WatchOption.builder().isPrefix(true).withPrevKV(true).withRevision(start).build();
    var listener = Watch.listener(response -> events.addAll(response.getEvents()));

    try (var _ = client.getWatchClient().watch(bytes("config/"), options, listener)) {
      expect("PUT  -> red", describe(events.poll(TIMEOUT_SECONDS, SECONDS)));
      await(kv.put(key, bytes("blue")));
      await(kv.delete(key));
      expect("PUT red -> blue", describe(events.poll(TIMEOUT_SECONDS, SECONDS)));
      expect("DELETE blue -> ", describe(events.poll(TIMEOUT_SECONDS, SECONDS)));
    }
    System.out.println("watch");
  }

  private void lease() throws Exception {
    var leases = client.getLeaseClient();
    var key = bytes("service/instance");
    long id = grant(6);
    await(kv.put(key, bytes("up"), PutOption.builder().withLeaseId(id).build()));

    // jetcd renews after a third of the TTL, so five renewals outlast the TTL.
    var renewals = new CountDownLatch(5);
    var observer = Observers.<LeaseKeepAliveResponse>observer(response -> renewals.countDown());
    try (var _ = leases.keepAlive(id, observer)) {
      expect(true, renewals.await(TIMEOUT_SECONDS, SECONDS));
      var details = await(leases.timeToLive(id, LeaseOption.builder().withAttachedKeys().build()));
      expect(List.of(key), details.getKeys());
    }

    waitForKeys("service/", 0);
    expect(-1L, await(leases.timeToLive(id, LeaseOption.DEFAULT)).getTTL());
    System.out.println("lease");
  }

  private void lock() throws Exception {
    var locks = client.getLockClient();
    long firstLease = grant(600);
    long secondLease = grant(600);
    var first = await(locks.lock(bytes("mutex"), firstLease)).getKey();
    expect(bytes("mutex/" + Long.toHexString(firstLease)), first);

    var second = locks.lock(bytes("mutex"), secondLease);
    waitForKeys("mutex/", 2);
    var third = locks.lock(bytes("mutex"), grant(600));
    waitForKeys("mutex/", 3);
    expect(false, second.isDone());

    await(locks.unlock(first));
    expect(bytes("mutex/" + Long.toHexString(secondLease)), await(second).getKey());
    expect(false, third.isDone());

    // The end of the holder's lease also releases the lock.
    await(client.getLeaseClient().revoke(secondLease));
    await(locks.unlock(await(third).getKey()));
    expect(0L, await(kv.get(bytes("mutex/"), PREFIX)).getCount());
    System.out.println("lock");
  }

  private void election() throws Exception {
    var elections = client.getElectionClient();
    var name = bytes("president");
    var leader = await(elections.campaign(name, grant(600), bytes("ada"))).getLeader();
    var rival = elections.campaign(name, grant(600), bytes("bob"));
    waitForKeys("president/", 2);

    await(elections.proclaim(leader, bytes("ada again")));
    expect(bytes("ada again"), await(elections.leader(name)).getKv().getValue());
    expect(false, rival.isDone());

    await(elections.resign(leader));
    await(rival);
    expect(bytes("bob"), await(elections.leader(name)).getKv().getValue());
    System.out.println("election");
  }

  private long grant(long ttlSeconds) throws Exception {
    return await(client.getLeaseClient().grant(ttlSeconds)).getID();
  }

  private void waitForKeys(String prefix, long count) throws Exception {
    long deadline = System.nanoTime() + SECONDS.toNanos(TIMEOUT_SECONDS);
    while (await(kv.get(bytes(prefix), PREFIX)).getCount() != count) {
      if (System.nanoTime() - deadline > 0) {
        throw new AssertionError("timed out waiting for " + count + " keys under " + prefix);
      }
      Thread.sleep(100);
    }
  }

  private static String describe(WatchEvent event) {
    Objects.requireNonNull(event, "timed out waiting for an event");
    String before = event.getPrevKV().getValue().toString(UTF_8);
    String after = event.getKeyValue().getValue().toString(UTF_8);
    return event.getEventType() + " " + before + " -> " + after;
  }

  private static <T> T await(Future<T> future) throws Exception {
    return future.get(TIMEOUT_SECONDS, SECONDS);
  }

  private static ByteSequence bytes(String text) {
    return ByteSequence.from(text, UTF_8);
  }

  private static void expect(Object expected, Object actual) {
    if (!expected.equals(actual)) {
      throw new AssertionError("expected " + expected + ", got " + actual);
    }
  }
}
