package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.api.io.TempDir;

/** Runs under {@code scripts/with-node --secured}, which issues an administrator's certificate. */
@EnabledIfEnvironmentVariable(named = "KVSTORE_ENDPOINTS", matches = "https://.+")
@EnabledIfEnvironmentVariable(named = "KVSTORE_SECURITY_DIR", matches = ".+")
class CertificateTest {
  @Test
  void newCertificatesApplyWithoutANewClient(@TempDir Path directory) throws IOException {
    Path issued = Path.of(System.getenv("KVSTORE_SECURITY_DIR")).resolveSibling("security");
    assumeTrue(Files.exists(issued.resolve("n1/tls.key")));
    KvClientBuilder builder =
        KvClient.builder().securityDirectory(directory).timeout(Duration.ofSeconds(60));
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
