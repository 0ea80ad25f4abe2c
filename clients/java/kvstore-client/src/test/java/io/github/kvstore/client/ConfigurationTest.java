package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.grpc.ChannelCredentials;
import io.grpc.Metadata;
import io.grpc.ServerCall;
import io.grpc.ServerCallHandler;
import io.grpc.ServerInterceptor;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.atomic.AtomicReference;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class ConfigurationTest extends FakeNodeFixture {
  @TempDir Path directory;

  @Test
  void malformedEndpointsAreRejected() {
    for (String endpoint :
        List.of(
            "",
            "host",
            "host:0",
            "a_b:1",
            "host:65536",
            "ftp://host:1",
            "http://host:1/path",
            "http://ada:secret@host:1",
            "::1:1",
            "[:::]:1")) {
      assertThatThrownBy(() -> Address.parse(endpoint), endpoint)
          .isInstanceOf(InvalidArgumentException.class)
          .hasMessageNotContaining("secret");
    }
  }

  @Test
  void randomEndpointsAreRejectedOrRoundTrip() {
    var random = new Random(1);
    String[] parts = {
      "http://", "https://", "a", "_", ".", ":", ":80", "[", "]", "[::1]", "/", "@"
    };
    int accepted = 0;
    for (int i = 0; i < 5000; i++) {
      var text = new StringBuilder();
      random.ints(random.nextInt(5), 0, parts.length).forEach(part -> text.append(parts[part]));
      Address address;
      try {
        address = Address.parse(text.toString());
      } catch (InvalidArgumentException e) {
        continue;
      }
      assertThat(Address.parse(address.toString())).isEqualTo(address);
      accepted++;
    }
    assertThat(accepted).isPositive();
  }

  @Test
  void endpointsDefaultToTheEnvironment() {
    // Building a client neither resolves nor connects.
    var environment = Map.of("KVSTORE_ENDPOINTS", "kv-1.invalid:1, https://[::1]:2");
    assertThat(own(KvClient.builder().environment(environment).build()))
        .hasToString("KvClient[http://kv-1.invalid:1, https://[::1]:2]");
  }

  @Test
  void securityDirectoryRequiresTlsOrLoopback() {
    assertThatThrownBy(builder("http://127.0.0.1.invalid:1").securityDirectory(directory)::build)
        .hasMessageContaining("unencrypted");
  }

  @Test
  void addressWithoutSchemeUsesTlsWithSecurityDirectory() {
    assertThat(own(builder("kv.invalid:1").securityDirectory(directory).build()))
        .hasToString("KvClient[https://kv.invalid:1]");
  }

  @Test
  void invalidFilesAreNamed() throws IOException {
    String address = serve(service);
    for (String name : List.of("token", "ca.crt", "tls.crt", "tls.key")) {
      Path file = Files.writeString(directory.resolve(name), "a secret");
      assertThatThrownBy(builder(address).securityDirectory(directory)::build)
          .isInstanceOf(InvalidArgumentException.class)
          .hasMessageContaining(name)
          .hasMessageNotContaining("secret");
      Files.delete(file);
    }
  }

  @Test
  void replacedTokenIsSent() throws Exception {
    var seen = new AtomicReference<String>();
    var recorder =
        new ServerInterceptor() {
          @Override
          public <Q, R> ServerCall.Listener<Q> interceptCall(
              ServerCall<Q, R> call, Metadata headers, ServerCallHandler<Q, R> next) {
            seen.set(
                headers.get(Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER)));
            return next.startCall(call, headers);
          }
        };
    Path token = Files.writeString(directory.resolve("token"), "first\n");
    FakeNode node = own(new FakeNode(service, 0, server -> server.intercept(recorder)));
    KvClient client = own(builder("http://" + node.address()).securityDirectory(directory).build());
    client.get("a");
    assertThat(seen).hasValue("Bearer first");
    Files.writeString(token, "second");
    await(() -> client.get("a").isPresent() && seen.get().equals("Bearer second"));
  }

  @Test
  void invalidReplacementKeepsThePreviousCertificates() throws IOException {
    var security = new SecurityDirectory(directory);
    ChannelCredentials before = security.credentials();
    Files.writeString(directory.resolve("ca.crt"), "partly written");
    assertThat(security.credentials()).isSameAs(before);
  }
}
