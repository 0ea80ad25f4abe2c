package io.github.kvstore.client;

import io.grpc.ClientInterceptor;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.Executor;

/** A client's validated configuration. */
record Settings(
    List<Address> endpoints,
    Duration timeout,
    SecurityDirectory security,
    boolean routing,
    boolean pipelining,
    Json json,
    Executor executor,
    List<CallHook> hooks,
    List<ClientInterceptor> interceptors) {}
