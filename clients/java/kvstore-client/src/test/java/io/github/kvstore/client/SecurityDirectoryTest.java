package io.github.kvstore.client;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class SecurityDirectoryTest {
  @TempDir Path directory;

  @Test
  void tokenFilesMatchTheSharedExamples() throws IOException {
    Path file = Path.of("../../../tests/data/token_files.json");
    JsonNode examples = new ObjectMapper().readTree(file.toFile());
    assertThat(examples).isNotEmpty();

    for (JsonNode example : examples) {
      Files.writeString(directory.resolve("token"), example.get("file").asText(), ISO_8859_1);
      if (example.has("error")) {
        assertThatThrownBy(() -> new SecurityDirectory(directory))
            .hasMessageContaining(example.get("error").asText());
      } else {
        assertThat(new SecurityDirectory(directory).token())
            .isEqualTo(example.get("token").asText());
      }
    }
  }

  @Test
  void danglingLinkDoesNotCountAsMissing() throws IOException {
    for (String name : List.of("ca.crt", "tls.crt", "tls.key", "token", "present-certificate")) {
      Path link = Files.createSymbolicLink(directory.resolve(name), Path.of("gone"));
      assertThatThrownBy(() -> new SecurityDirectory(directory))
          .hasMessageContaining(name + " is a link whose target is missing");
      Files.delete(link);
    }
  }
}
