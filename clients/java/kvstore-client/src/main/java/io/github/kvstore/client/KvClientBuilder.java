package io.github.kvstore.client;

import io.grpc.ClientInterceptor;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.Executor;

/** Configures a {@link KvClient}. */
public final class KvClientBuilder {
  private final List<ClientInterceptor> interceptors = new ArrayList<>();
  private final List<CallHook> hooks = new ArrayList<>();
  private Map<String, String> environment = System.getenv();
  private List<String> endpoints;
  private Duration timeout = Duration.ofSeconds(5);
  private Path securityDirectory;
  private boolean routing = true;
  private boolean pipelining = true;
  private JsonCodec codec;
  private Executor executor = Threads.POOL;

  KvClientBuilder() {}

  /**
   * Sets the nodes' gRPC addresses, as {@code host:port}, {@code http://host:port} or {@code
   * https://host:port}. The default is the comma-separated list in {@code KVSTORE_ENDPOINTS}, or
   * else {@code 127.0.0.1:9090}. An address without a scheme uses TLS if there is a security
   * directory.
   */
  public KvClientBuilder endpoints(String... endpoints) {
    return endpoints(List.of(endpoints));
  }

  /** Like {@link #endpoints(String...)}, for a list. */
  public KvClientBuilder endpoints(List<String> endpoints) {
    if (endpoints.isEmpty()) {
      throw Errors.invalid("INVALID_ENDPOINT", "the list of endpoints is empty");
    }
    this.endpoints = List.copyOf(endpoints);
    return this;
  }

  /** Sets the time that a call may take, including its retries. The default is 5 seconds. */
  public KvClientBuilder timeout(Duration timeout) {
    this.timeout = Checks.timeout(timeout);
    return this;
  }

  /**
   * Sets the directory that holds {@code ca.crt} and either {@code token} or {@code tls.crt} with
   * {@code tls.key}. Changed files are reloaded. The default is {@code KVSTORE_SECURITY_DIR}.
   */
  public KvClientBuilder securityDirectory(Path directory) {
    this.securityDirectory = Objects.requireNonNull(directory, "directory");
    return this;
  }

  /** Sets whether calls go directly to the replicas of their shard. The default is true. */
  public KvClientBuilder routing(boolean routing) {
    this.routing = routing;
    return this;
  }

  /**
   * Sets whether small calls share a stream to each node. The default is true. Otherwise, every
   * call is an RPC of its own.
   */
  public KvClientBuilder pipelining(boolean pipelining) {
    this.pipelining = pipelining;
    return this;
  }

  /** Sets the codec for documents. The default is a {@link Jackson2Codec}. */
  public KvClientBuilder codec(JsonCodec codec) {
    this.codec = Objects.requireNonNull(codec, "codec");
    return this;
  }

  /** Adds a hook that runs around each call. The last hook's trace context is sent. */
  public KvClientBuilder hook(CallHook hook) {
    hooks.add(Objects.requireNonNull(hook, "hook"));
    return this;
  }

  /** Adds a {@link #hook} that reports each finished call with its duration. */
  public KvClientBuilder listener(CallListener listener) {
    return hook(Traces.hookOf(Objects.requireNonNull(listener, "listener")));
  }

  /**
   * Sets the executor that completes futures and runs callbacks. The default is a shared pool of
   * daemon threads that grows on demand, and that also runs any task that this executor rejects. An
   * executor that runs tasks in the submitting thread exposes network threads to the callbacks,
   * which then must not block: the client's blocking calls throw {@link IllegalStateException}
   * there.
   */
  public KvClientBuilder executor(Executor executor) {
    this.executor = Objects.requireNonNull(executor, "executor");
    return this;
  }

  /**
   * Adds a gRPC interceptor, for example for a proxy's header. It must not block. With {@link
   * #pipelining}, it sees a stream instead of the calls on that stream, so use a {@link #hook} for
   * spans and metrics. A unary RPC has the values of its caller's {@link io.grpc.Context}.
   */
  public KvClientBuilder interceptor(ClientInterceptor interceptor) {
    interceptors.add(Objects.requireNonNull(interceptor, "interceptor"));
    return this;
  }

  /** Replaces the endpoints and drops the credentials, including those of the environment. */
  KvClientBuilder redirectTo(String endpoint) {
    securityDirectory = null;
    return environment(Map.of()).endpoints(endpoint);
  }

  /** Replaces the environment variables, for tests. */
  KvClientBuilder environment(Map<String, String> environment) {
    this.environment = environment;
    return this;
  }

  /**
   * Creates the client, which connects on first use.
   *
   * @throws InvalidArgumentException if an endpoint or a security file is invalid
   */
  public KvClient build() {
    Path directory =
        securityDirectory != null
            ? securityDirectory
            : variable("KVSTORE_SECURITY_DIR").map(Path::of).orElse(null);
    var security = new SecurityDirectory(directory);
    List<Address> addresses =
        endpointsOrDefault().stream().map(text -> Address.parse(text, directory != null)).toList();
    for (Address address : addresses) {
      if (!security.permits(address)) {
        throw Errors.invalid(
            "INVALID_ENDPOINT",
            "the client has a security directory, but its requests would be sent unencrypted to "
                + address
                + "; use https://");
      }
    }
    var settings =
        new Settings(
            addresses,
            timeout,
            security,
            routing,
            pipelining,
            new Json(codec != null ? codec : new Jackson2Codec()),
            executor,
            List.copyOf(hooks),
            List.copyOf(interceptors));
    return new KvClient(new Transport(settings), /* timeoutOverride= */ null);
  }

  private List<String> endpointsOrDefault() {
    if (endpoints != null) {
      return endpoints;
    }
    return List.of(variable("KVSTORE_ENDPOINTS").orElse("127.0.0.1:9090").split(",", -1));
  }

  private Optional<String> variable(String name) {
    return Optional.ofNullable(environment.get(name)).filter(value -> !value.isBlank());
  }
}
