package io.github.kvstore.conformance;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;

import io.github.kvstore.client.KvClient;
import io.github.kvstore.client.KvLock;
import io.github.kvstore.client.Op;
import io.github.kvstore.client.Txn;
import io.github.kvstore.client.WatchOptions;
import java.util.Scanner;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/** This client's part in tests/system/drills/regions.py, which describes its protocol. */
final class DrillWorker {
  private DrillWorker() {}

  public static void main(String[] args) {
    String name = args[0];
    try (KvClient client = KvClient.builder().build();
        KvLock lock = client.lock("lock/" + name);
        Scanner input = new Scanner(System.in, UTF_8)) {
      Set<String> watched = ConcurrentHashMap.newKeySet();
      client.watch(
          WatchOptions.prefix(name + "/").withState(), change -> watched.add(change.key()));

      while (input.hasNext()) {
        String method = input.next();
        String key = input.next();
        switch (method) {
          case "put" -> client.put(key, 1);
          case "txn" -> {
            Txn txn =
                Txn.create().when(lock.guard()).then(Op.put(key, 1), Op.add("count/" + name, 1));
            assertThat(client.txn(txn).succeeded() && !lock.lease().isLost())
                .as("lock held")
                .isTrue();
          }
          default -> assertThat(client.get(key, Integer.class)).as(key).contains(1);
        }
        System.out.println(watched.size());
      }
    }
  }
}
