package io.github.kvstore.client;

import io.grpc.LoadBalancerProvider;
import io.grpc.LoadBalancerRegistry;
import io.grpc.NameResolverProvider;
import io.grpc.NameResolverRegistry;

/**
 * Restores the default gRPC providers that a shaded jar has lost. Several gRPC jars have service
 * files with the same names, and by default a shaded jar keeps only one file of each name.
 */
final class GrpcProviders {
  private GrpcProviders() {}

  /** Never replaces a provider, because the registries are shared with the application. */
  static void registerMissing() {
    var resolvers = NameResolverRegistry.getDefaultRegistry();
    if (resolvers.getProviderForScheme("dns") == null) {
      resolvers.register(
          load("io.grpc.internal.DnsNameResolverProvider", NameResolverProvider.class));
    }

    var balancers = LoadBalancerRegistry.getDefaultRegistry();
    if (balancers.getProvider("pick_first") == null) {
      balancers.register(
          load("io.grpc.internal.PickFirstLoadBalancerProvider", LoadBalancerProvider.class));
    }
  }

  /** Uses reflection, so that other applications do not link against gRPC's internal classes. */
  private static <T> T load(String name, Class<T> type) {
    try {
      return Class.forName(name).asSubclass(type).getConstructor().newInstance();
    } catch (ReflectiveOperationException e) {
      throw new IllegalStateException(
          "cannot load " + name + "; include grpc-core and merge the META-INF/services files", e);
    }
  }
}
