package bench;

import io.github.kvstore.client.KvClient;

/** Drives kvstore through its client. */
final class KvstoreLoad extends Load {
  private final KvClient client;

  private KvstoreLoad(KvClient client) {
    this.client = client;
  }

  public static void main(String[] arguments) throws Exception {
    var builder = KvClient.builder().endpoints(endpoints(arguments));
    try (KvClient client = builder.pipelining(!arguments[0].equals("kvstore-unary")).build()) {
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
