package io.github.kvstore.client;

import io.grpc.CallOptions;
import io.grpc.ChannelCredentials;
import io.grpc.ClientCall;
import io.grpc.ConnectivityState;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import io.grpc.MethodDescriptor;
import io.grpc.netty.shaded.io.grpc.netty.NettyChannelBuilder;
import io.grpc.netty.shaded.io.netty.channel.ChannelOption;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicReference;

/** One HTTP/2 connection, which opens on demand. Call listeners run on the Netty event loop. */
final class Connection {
  /** Shorter than the default timeout, to leave time for another endpoint. */
  static final Duration CONNECT_TIMEOUT = Duration.ofSeconds(2);

  private static final long RECONNECT_INTERVAL = TimeUnit.MILLISECONDS.toNanos(50);
  private static final int KEEPALIVE_SECONDS = 20;

  /** Far above the server's default page size of 4 MiB, which operators may raise. */
  private static final int MAX_RESPONSE_BYTES = 64 << 20;

  private final Address address;
  private final Settings settings;
  private final Duration idleTimeout;
  private final AtomicLong reconnectedAt = new AtomicLong(System.nanoTime());
  private final List<ManagedChannel> replaced = new ArrayList<>(); // may still have calls
  private final AtomicLong generation = new AtomicLong();
  private final AtomicReference<SilenceDetector> silence =
      new AtomicReference<>(new SilenceDetector());
  private volatile ManagedChannel channel;
  private ChannelCredentials credentials;
  private volatile long renewals; // the security directory's count at the last check
  private boolean closed;

  Connection(Address address, Settings settings, Duration idleTimeout) {
    this.address = address;
    this.settings = settings;
    this.idleTimeout = idleTimeout;
    credentials =
        address.tls() ? settings.security().credentials() : InsecureChannelCredentials.create();
    channel = newChannel();
  }

  boolean isReady() {
    return channel.getState(false) == ConnectivityState.READY;
  }

  <Q, R> ClientCall<Q, R> newCall(MethodDescriptor<Q, R> method, CallOptions options) {
    return refreshedChannel().newCall(method, options.withStreamTracerFactory(silence.get()));
  }

  /** Returns a number that changes when new calls must no longer use the earlier streams. */
  long generation() {
    replaceIfOutdated();
    return generation.get();
  }

  /** Records that a call on a stream has ended without its result. */
  void recordUnanswered() {
    silence.get().recordUnanswered();
  }

  /** Starts to connect if necessary, without waiting for the handshake. */
  void connect() {
    refreshedChannel().getState(true);
  }

  private ManagedChannel refreshedChannel() {
    replaceIfOutdated();
    if (!isReady()) {
      reconnect();
    }
    return channel;
  }

  private void replaceIfOutdated() {
    if (address.tls()) {
      followRenewal();
    }

    SilenceDetector detector = silence.get();
    // A handshake in progress is left alone, because a slow handshake would never finish.
    if (detector.isSuspect()
        && silence.compareAndSet(detector, new SilenceDetector())
        && isReady()) {
      // `enterIdle` may take effect only after the next call has chosen the old connection.
      ManagedChannel silent = replaceChannel();
      if (silent != null) {
        silent.shutdown(); // Calls in flight continue.
      }
    }
  }

  /**
   * Replaces the channel after a renewal. Calls in flight finish on the old channel. The new
   * channel has its own TLS session cache, so it cannot resume a session of the old certificate.
   */
  private void followRenewal() {
    long current = settings.security().renewals();
    if (current != renewals) {
      ManagedChannel outdated = reloadCredentials();
      renewals = current;
      if (outdated != null) {
        outdated.shutdown();
      }
    }
  }

  private void reconnect() {
    silence.get().reset();
    long last = reconnectedAt.get();
    long now = System.nanoTime();
    if (now - last < RECONNECT_INTERVAL || !reconnectedAt.compareAndSet(last, now)) {
      return;
    }
    ManagedChannel outdated = address.tls() ? reloadCredentials() : null;
    if (outdated != null) {
      outdated.shutdown();
    } else if (channel.getState(false) == ConnectivityState.TRANSIENT_FAILURE) {
      // gRPC's own backoff grows to two minutes and is not configurable. An idle channel connects
      // on the next call, which therefore reaches a restarted node.
      channel.enterIdle();
    }
  }

  /** Replaces the channel if the certificates changed, and returns the old channel or null. */
  private synchronized ManagedChannel reloadCredentials() {
    ChannelCredentials current = settings.security().credentials();
    if (current.equals(credentials)) {
      return null;
    }
    credentials = current;
    return replaceChannel();
  }

  /** Returns the old channel, or null if the connection is closed. */
  private synchronized ManagedChannel replaceChannel() {
    if (closed) {
      return null;
    }
    ManagedChannel outdated = channel;
    channel = newChannel();
    generation.incrementAndGet();
    replaced.removeIf(ManagedChannel::isTerminated);
    replaced.add(outdated);
    return outdated;
  }

  private ManagedChannel newChannel() {
    GrpcProviders.registerMissing();

    var builder =
        NettyChannelBuilder.forTarget(
                "dns:///"
                    + address.host().replace("[", "%5B").replace("]", "%5D")
                    + ":"
                    + address.port(),
                credentials)
            .directExecutor()
            .disableRetry()
            .disableServiceConfigLookUp()
            .withOption(ChannelOption.CONNECT_TIMEOUT_MILLIS, (int) CONNECT_TIMEOUT.toMillis())
            .keepAliveTime(KEEPALIVE_SECONDS, TimeUnit.SECONDS)
            .keepAliveWithoutCalls(true)
            .idleTimeout(idleTimeout.toSeconds(), TimeUnit.SECONDS)
            .maxInboundMessageSize(MAX_RESPONSE_BYTES)
            // Error details can quote a key of 4 KiB several times.
            .maxInboundMetadataSize(1 << 20)
            .intercept(settings.interceptors());
    if (address.isLoopback()) {
      builder.proxyDetector(target -> null);
    }
    return builder.build();
  }

  void close() {
    List<ManagedChannel> channels;
    synchronized (this) {
      closed = true;
      channels = new ArrayList<>(replaced);
      channels.add(channel);
    }
    channels.forEach(ManagedChannel::shutdownNow);
  }
}
