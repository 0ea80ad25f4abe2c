package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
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
                "n1=127.0.0.1")
            .start();
    assertThat(create.waitFor()).isZero();

    try (var server = KvTestServer.start("kvstore.security.dir=" + issued.resolve("n1"))) {
      installCertificates(server, issued, directory);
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
      for (String name : List.of("ca.crt", "tls.crt", "tls.key")) {
        Files.copy(issued.resolve("admin").resolve(name), directory.resolve(name));
      }
      assertThat(client.stats().getNode()).isNotEmpty();
    }
    Files.write(directory.resolve("tls.key"), Files.readAllBytes(issued.resolve("n1/tls.key")));
    assertThatThrownBy(builder::build).hasMessageContaining("matches tls.crt");
  }
}
