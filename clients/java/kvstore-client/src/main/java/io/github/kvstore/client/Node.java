package io.github.kvstore.client;

import io.grpc.Metadata;
import java.time.Duration;

/** The connections to one server. Watches and sessions have their own, and never delay calls. */
final class Node {
  private static final Metadata.Key<String> AUTHORIZATION =
      Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER);

  final Address address;
  final Connection unary;
  final StreamPool streams;
  final Pipeline pipeline;

  /** Whether the node has passed a health check since its last failure. */
  volatile boolean healthy;

  private final SecurityDirectory security;
  private final boolean isPrivate;

  Node(Transport transport, Address address, Settings settings) {
    this.address = address;
    this.unary = new Connection(address, settings, Duration.ofMinutes(30));
    this.streams = new StreamPool(address, settings);
    this.pipeline = new Pipeline(transport, this, settings.pipelining());
    this.security = settings.security();
    this.isPrivate = address.isPrivate();
  }

  /** Returns new request headers, with the token if there is one. */
  Metadata headers() {
    var headers = new Metadata();
    String token = security.token();
    // The builder rejects unsafe endpoints, but a token file can also appear later.
    if (isPrivate && !token.isEmpty()) {
      headers.put(AUTHORIZATION, "Bearer " + token);
    }
    return headers;
  }

  void close() {
    unary.close();
    streams.close();
  }

  @Override
  public String toString() {
    return address.toString();
  }
}
