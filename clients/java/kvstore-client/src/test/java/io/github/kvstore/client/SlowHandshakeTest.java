package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;

import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** After a certificate renewal, every endpoint needs a new handshake. */
@EnabledIfEnvironmentVariable(named = "KVSTORE", matches = ".+")
class SlowHandshakeTest extends FakeNodeFixture {
  private static final Duration TTL = Duration.ofSeconds(10);

  /** Exceeds both the timeout of a lease renewal and the connect timeout. */
  private static final Duration HANDSHAKE = Duration.ofSeconds(3);

  @ParameterizedTest
  @ValueSource(ints = {1, 3, 5})
  void leaseSurvivesSlowHandshakes(int endpointCount, @TempDir Path home) throws Exception {
    Path security = home.resolve("security");
    createCertificates(security);
    var server = own(KvTestServer.start("kvstore.security.dir=" + security.resolve("n1")));

    List<Relay> relays = new ArrayList<>();
    for (int i = 0; i < endpointCount; i++) {
      relays.add(own(new Relay(Address.parse(server.endpoint()))));
    }
    String[] endpoints =
        relays.stream().map(relay -> "https://" + relay.address()).toArray(String[]::new);
    KvClient client = own(builder(endpoints).securityDirectory(security.resolve("admin")).build());
    Lease lease = client.lease(TTL);

    int connections = relays.get(0).acceptedConnections();
    relays.forEach(relay -> relay.delayHandshakes(HANDSHAKE));
    createCertificates(security, "--renew");
    await(() -> lease.isLost() || relays.get(0).acceptedConnections() > connections);

    long deadline = System.nanoTime() + lease.remaining().toNanos();
    await(() -> lease.isLost() || System.nanoTime() - deadline > TTL.toNanos() / 100);
    if (lease.isLost()) {
      throw lease.lost().join();
    }
    assertThat(relays.get(0).acceptedConnections())
        .as("a timeout does not restart the handshake")
        .isEqualTo(connections + 1);
  }

  private static void createCertificates(Path directory, String... options) throws Exception {
    List<String> command = new ArrayList<>(List.of(System.getenv("KVSTORE"), "cert", "create"));
    command.addAll(List.of("--out", directory.toString(), "--user=admin", "n1=127.0.0.1"));
    command.addAll(List.of(options));
    assertThat(new ProcessBuilder(command).start().waitFor()).isZero();
  }
}
