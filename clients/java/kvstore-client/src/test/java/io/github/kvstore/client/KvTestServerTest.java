package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.File;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CyclicBarrier;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.Nested;
import org.junit.jupiter.api.RepeatedTest;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.api.parallel.Execution;
import org.junit.jupiter.api.parallel.ExecutionMode;

@KvTest
@Timeout(120)
@EnabledIfEnvironmentVariable(named = "KVSTORE", matches = ".+")
class KvTestServerTest {
  private static final Duration TIMEOUT = Duration.ofSeconds(30);
  private static final List<Path> LOGS = new CopyOnWriteArrayList<>();
  private static final CyclicBarrier BOTH_RUNNING = new CyclicBarrier(2);

  /** Uses a server, and then waits to be killed. */
  static final class Child {
    public static void main(String[] args) throws Exception {
      try (var server = KvTestServer.start()) {
        server.client().withTimeout(Duration.ofSeconds(60)).put("a", 1);
        System.out.println(server.log());
        System.in.read();
      }
    }

    private Child() {}
  }

  @AfterAll
  static void injectedServersWereStopped() {
    LOGS.forEach(log -> assertThat(log.getParent()).doesNotExist());
  }

  @RepeatedTest(2)
  @Execution(ExecutionMode.CONCURRENT)
  void parallelTestsAreIsolated(KvClient client, AsyncKvClient async, KvTestServer server)
      throws Exception {
    assertThat(server.log()).exists();
    LOGS.add(server.log());

    client.withTimeout(TIMEOUT).put("owner", server.httpUrl());
    BOTH_RUNNING.await();
    assertThat(async.withTimeout(TIMEOUT).get("owner", String.class).get())
        .contains(server.httpUrl());
  }

  @Nested
  @KvTest(settings = "kvstore.node.id=configured")
  class SharedByAClass {
    private final KvClient shared;

    SharedByAClass(KvClient shared) {
      this.shared = shared;
    }

    @Test
    void settingsApply(KvTestServer server) {
      LOGS.add(server.log());
      assertThat(server.client()).isSameAs(shared);
      assertThat(shared.withTimeout(TIMEOUT).stats().getNode()).isEqualTo("configured");
    }
  }

  @Test
  void startErrorsNameTheCauseAndTheRemedy(@TempDir Path directory) throws Exception {
    assertThatThrownBy(() -> KvTestServer.start("kvstore.frob=1"))
        .hasMessageContainingAll("kvstore.frob", "Correct the settings");
    assertThatThrownBy(() -> KvTestServer.start(directory.resolve("absent")))
        .hasMessageContainingAll("absent", "set KVSTORE");

    Path outdated = script(directory, "echo unrecognized subcommand >&2; exit 2");
    assertThatThrownBy(() -> KvTestServer.start(outdated))
        .hasMessageContainingAll("status 2: unrecognized subcommand", "set KVSTORE");
  }

  @Test
  void closeReportsACrashOnce(@TempDir Path directory) throws Exception {
    String ready = "{\"grpc\":\"http://127.0.0.1:1\",\"http\":\"\",\"log\":\"log\"}";
    var server =
        KvTestServer.start(script(directory, "echo '" + ready + "'; echo panic >&2; exit 3"));

    assertThatThrownBy(server::close).hasMessageContaining("status 3: panic");
    server.close();
  }

  /** The child also shows that the server needs neither JUnit nor a usable environment. */
  @Test
  void killedJvmLeavesNothingBehind(@TempDir Path directory) throws Exception {
    String classpath =
        Stream.of(System.getProperty("java.class.path").split(File.pathSeparator))
            .filter(entry -> !entry.contains("junit-"))
            .collect(Collectors.joining(File.pathSeparator));
    var command =
        new ProcessBuilder(
            System.getProperty("java.home") + "/bin/java",
            "-XX:TieredStopAtLevel=1",
            "-cp",
            classpath,
            Child.class.getName());
    command.environment().put("KVSTORE_ENDPOINTS", "not an address");
    command.environment().put("KVSTORE_SECURITY_DIR", directory.toString());
    Files.writeString(directory.resolve("tls.crt"), "not a certificate");

    Process child = command.redirectError(ProcessBuilder.Redirect.INHERIT).start();
    Path log;
    List<ProcessHandle> processes;
    try {
      log = Path.of(child.inputReader().readLine());
      processes = child.descendants().toList();
      assertThat(log).exists();
      assertThat(processes).isNotEmpty();
    } finally {
      child.destroyForcibly();
    }

    // A zombie counts as alive until init reaps it, but has no command.
    FakeNodeFixture.await(
        () -> processes.stream().allMatch(process -> process.info().command().isEmpty()));
    assertThat(log.getParent()).doesNotExist();
  }

  private static Path script(Path directory, String body) throws Exception {
    Path file = Files.writeString(directory.resolve("kvstore"), "#!/bin/sh\n" + body + "\n");
    assertThat(file.toFile().setExecutable(true)).isTrue();
    return file;
  }
}
