package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.api.io.TempDir;

@EnabledIfEnvironmentVariable(named = "KVSTORE", matches = ".+")
class CertificateTest {
  @Test
  void newCertificatesApplyWithoutANewClient(@TempDir Path home, @TempDir Path directory)
      throws Exception {
    Path issued = home.resolve("security");
    Process create =
        new ProcessBuilder(
                System.getenv("KVSTORE"),
                "cert",
                "create",
                "--out",
                issued.toString(),
                "--user=admin",
                "--user=unknown",
                "n1=127.0.0.1")
            .start();
    assertThat(create.waitFor()).isZero();

    try (var server = KvTestServer.start("kvstore.security.dir=" + issued.resolve("n1"))) {
      installCertificates(server, issued, directory);
    }
  }

  /** The node rejects the user of the second certificate, which makes the change visible. */
  private static void replaceUnderSession(KvClient client, Path issued, Path directory)
      throws IOException {
    try (KvSession session = client.session()) {
      install(issued.resolve("unknown"), directory);
      Instant deadline = Instant.now().plusSeconds(60);
      assertThatThrownBy(
              () -> {
                while (Instant.now().isBefore(deadline)) {
                  session.put("a", 1).join();
                }
              })
          .hasCauseInstanceOf(UnauthenticatedException.class);
      assertThatThrownBy(client::stats).isInstanceOf(UnauthenticatedException.class);

      install(issued.resolve("admin"), directory);
      while (session.put("a", 1).handle((version, error) -> error != null).join()) {
        assertThat(Instant.now()).isBefore(deadline);
      }
    }
  }

  private static void install(Path source, Path directory) throws IOException {
    for (String name : List.of("ca.crt", "tls.crt", "tls.key")) {
      Files.write(directory.resolve(name), Files.readAllBytes(source.resolve(name)));
    }
  }

  private static void installCertificates(KvTestServer server, Path issued, Path directory)
      throws IOException {
    KvClientBuilder builder =
        server.clientBuilder().securityDirectory(directory).timeout(Duration.ofSeconds(60));
    try (KvClient client = builder.build()) {
      assertThatThrownBy(client::stats)
          .isInstanceOf(UnavailableException.class)
          .hasMessageContaining("certification path");
      install(issued.resolve("admin"), directory);
      assertThat(client.stats().getNode()).isNotEmpty();
      replaceUnderSession(client, issued, directory);
    }
    Files.write(directory.resolve("tls.key"), Files.readAllBytes(issued.resolve("n1/tls.key")));
    assertThatThrownBy(builder::build).hasMessageContaining("matches tls.crt");
  }
}
