package bench;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KV;

/** Drives etcd through jetcd with its default settings. */
final class EtcdLoad extends Load {
  private final KV client;

  private EtcdLoad(KV client) {
    this.client = client;
  }

  public static void main(String[] arguments) throws Exception {
    try (Client client = Client.builder().endpoints(endpoints(arguments)).build()) {
      new EtcdLoad(client.getKVClient()).serve();
    }
  }

  @Override
  void put(String key, String value) throws Exception {
    client.put(ByteSequence.from(key, UTF_8), ByteSequence.from(value, UTF_8)).get();
  }

  @Override
  String get(String key) throws Exception {
    return client
        .get(ByteSequence.from(key, UTF_8))
        .get()
        .getKvs()
        .get(0)
        .getValue()
        .toString(UTF_8);
  }
}
