package io.github.kvstore.client;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.io.UncheckedIOException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicBoolean;

/**
 * A real node for tests, with free ports and temporary data. For JUnit, see {@link KvTest}.
 *
 * <pre>{@code
 * try (KvTestServer server = KvTestServer.start()) {
 *   server.client().put("a", 1);
 * }
 * }</pre>
 *
 * <p>The node stops when its standard input closes, so it ends even if the JVM is killed.
 */
public final class KvTestServer implements AutoCloseable {
  private static final long START_SECONDS = 60;
  private static final long STOP_SECONDS = 30;
  private static final int MAX_OUTPUT_BYTES = 16 << 10;
  private static final String REMEDY =
      "set KVSTORE to the path of a kvstore binary, or put one on PATH";

  private final AtomicBoolean closed = new AtomicBoolean();
  private final Process process;
  private final CompletableFuture<String> stderr;
  private final String endpoint;
  private final String httpUrl;
  private final Path log;
  private final KvClient client;

  private KvTestServer(Path binary, Process process) {
    this.process = process;
    stderr = CompletableFuture.supplyAsync(() -> drain(process.getErrorStream()), Threads.POOL);

    try {
      JsonNode ready = awaitReady();
      endpoint = ready.required("grpc").asText();
      httpUrl = ready.required("http").asText();
      log = Path.of(ready.required("log").asText());
      client = clientBuilder().build();
    } catch (InterruptedException e) {
      stop();
      throw Errors.interrupted();
    } catch (TimeoutException e) {
      stop();
      throw new IllegalStateException(
          "%s test-server was not ready within %s s, and %s"
              .formatted(binary, START_SECONDS, outcome()),
          e);
    } catch (IOException | ExecutionException | RuntimeException e) {
      stop();
      throw new IllegalStateException(
          "%s test-server did not start, and %s%nCorrect the settings, or %s"
              .formatted(binary, outcome(), REMEDY),
          e);
    }
  }

  /**
   * Starts the binary that the variable {@code KVSTORE} names, or else {@code kvstore} on {@code
   * PATH}, and waits up to 60 seconds until the node is ready.
   *
   * @param settings the node's settings, each as {@code key=value}
   * @throws IllegalStateException if the node does not start
   */
  public static KvTestServer start(String... settings) {
    String binary = System.getenv().getOrDefault("KVSTORE", "");
    return start(Path.of(binary.isEmpty() ? "kvstore" : binary), settings);
  }

  /** Like {@link #start(String...)}, with the path of the binary. */
  public static KvTestServer start(Path binary, String... settings) {
    List<String> command = new ArrayList<>(List.of(binary.toString(), "test-server"));
    for (String setting : settings) {
      command.addAll(List.of("--set", setting));
    }

    try {
      return new KvTestServer(binary, new ProcessBuilder(command).start());
    } catch (IOException e) {
      throw new IllegalStateException(e.getMessage() + "; " + REMEDY, e);
    }
  }

  /** Returns the node's gRPC URL. */
  public String endpoint() {
    return endpoint;
  }

  /** Returns the node's REST URL. */
  public String httpUrl() {
    return httpUrl;
  }

  /** Returns the node's log file, which is deleted when the node stops. */
  public Path log() {
    return log;
  }

  /** Returns a client with the default settings, which {@link #close} closes. */
  public KvClient client() {
    return client;
  }

  /** Returns a builder for another client of this node, which the caller must close. */
  public KvClientBuilder clientBuilder() {
    return redirect(KvClient.builder());
  }

  /**
   * Points a builder at this node, and returns it. Its earlier endpoints and security directory and
   * those of the environment are ignored, so that a test never reaches another cluster.
   */
  public KvClientBuilder redirect(KvClientBuilder builder) {
    return builder.redirectTo(endpoint);
  }

  /**
   * Stops the node, which deletes its data. Closing twice is harmless.
   *
   * @throws IllegalStateException if the node has crashed, or does not stop within 30 seconds
   */
  @Override
  public void close() {
    if (closed.getAndSet(true)) {
      return;
    }

    try {
      client.close();
    } finally {
      stop();
    }

    if (process.isAlive() || process.exitValue() != 0) {
      throw new IllegalStateException(
          "the test server with the log %s did not stop cleanly, and %s".formatted(log, outcome()));
    }
  }

  private JsonNode awaitReady()
      throws IOException, InterruptedException, ExecutionException, TimeoutException {
    CompletableFuture<String> line =
        CompletableFuture.supplyAsync(() -> readLine(process.getInputStream()), Threads.POOL);
    return new ObjectMapper().readTree(line.get(START_SECONDS, TimeUnit.SECONDS));
  }

  private void stop() {
    try (OutputStream stdin = process.getOutputStream()) {
      stdin.write('\n');
    } catch (IOException _) {
      // The process has already exited, and the caller reports its status.
    }

    if (!awaitExit()) {
      process.destroyForcibly();
      awaitExit();
    }
  }

  /** Also waits on an interrupted thread, because JUnit interrupts a test that times out. */
  private boolean awaitExit() {
    boolean interrupted = Thread.interrupted();
    try {
      return process.waitFor(STOP_SECONDS, TimeUnit.SECONDS);
    } catch (InterruptedException e) {
      interrupted = true;
      return false;
    } finally {
      if (interrupted) {
        Thread.currentThread().interrupt();
      }
    }
  }

  private String outcome() {
    String status = process.isAlive() ? "was killed" : "exited with status " + process.exitValue();
    String output = stderr.completeOnTimeout("", STOP_SECONDS, TimeUnit.SECONDS).join();
    return output.isEmpty() ? status : status + ": " + output;
  }

  private static String readLine(InputStream input) {
    var line = new ByteArrayOutputStream();
    try {
      while (line.size() < MAX_OUTPUT_BYTES) {
        int next = input.read();
        if (next < 0 || next == '\n') {
          break;
        }
        line.write(next);
      }
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }

    return line.toString(UTF_8);
  }

  /** Returns the start of a stream and discards the rest, because a full pipe blocks the node. */
  private static String drain(InputStream input) {
    try (input) {
      byte[] start = input.readNBytes(MAX_OUTPUT_BYTES);
      input.transferTo(OutputStream.nullOutputStream());
      return new String(start, UTF_8).strip();
    } catch (IOException e) {
      return "its error output is unreadable: " + e.getMessage();
    }
  }
}
