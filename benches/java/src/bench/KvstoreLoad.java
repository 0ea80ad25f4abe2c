package bench;

import io.github.kvstore.client.KvClient;

/** Drives kvstore through its client with the default settings. The arguments are the endpoints. */
final class KvstoreLoad extends Load {
  private final KvClient client;

  private KvstoreLoad(KvClient client) {
    this.client = client;
  }

  public static void main(String[] endpoints) throws Exception {
    try (KvClient client = KvClient.builder().endpoints(endpoints).build()) {
      new KvstoreLoad(client).serve();
    }
  }

  @Override
  void put(String key, String value) {
    client.putText(key, value);
  }

  @Override
  String get(String key) {
    return client.get(key).orElseThrow().text();
  }
}
