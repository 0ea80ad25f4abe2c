package io.github.kvstore.spring;

import io.github.kvstore.client.CallListener;
import io.github.kvstore.client.KvException;
import io.micrometer.core.instrument.Meter;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.Timer;
import io.micrometer.core.instrument.binder.MeterBinder;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;

/**
 * Records calls in the timer {@code kvstore.client.calls}. As a {@link MeterBinder}, this class
 * needs no registry when the client is created, so meters may depend on the client without a bean
 * cycle.
 */
public final class KvClientMetrics implements CallListener, MeterBinder {
  private final List<Meter.MeterProvider<Timer>> timers = new CopyOnWriteArrayList<>();

  @Override
  public void bindTo(MeterRegistry registry) {
    timers.add(
        Timer.builder("kvstore.client.calls")
            .description("Duration of kvstore calls, including retries")
            .withRegistry(registry));
  }

  @Override
  public void onCall(String operation, Duration duration, KvException error) {
    String outcome = error == null ? "OK" : error.code().name();
    for (var timer : timers) {
      timer.withTags("operation", operation, "outcome", outcome).record(duration);
    }
  }
}
