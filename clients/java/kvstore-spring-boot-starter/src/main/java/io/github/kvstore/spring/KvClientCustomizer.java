package io.github.kvstore.spring;

import io.github.kvstore.client.KvClientBuilder;

/** A bean that adjusts the auto-configured client after the properties have been applied. */
@FunctionalInterface
public interface KvClientCustomizer {
  /** Changes the builder, for example to add a gRPC interceptor. */
  void customize(KvClientBuilder builder);
}
