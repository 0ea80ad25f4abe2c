package io.github.kvstore.client;

import static io.github.kvstore.client.ScriptedNode.stored;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.kvstore.v1.PipelinedCall;
import io.github.kvstore.v1.PutRequest;
import io.github.kvstore.v1.PutResponse;
import io.grpc.Status;
import io.grpc.Status.Code;
import io.opentelemetry.api.trace.Span;
import io.opentelemetry.api.trace.SpanKind;
import io.opentelemetry.api.trace.StatusCode;
import io.opentelemetry.api.trace.Tracer;
import io.opentelemetry.api.trace.propagation.W3CTraceContextPropagator;
import io.opentelemetry.context.Context;
import io.opentelemetry.sdk.testing.exporter.InMemorySpanExporter;
import io.opentelemetry.sdk.trace.SdkTracerProvider;
import io.opentelemetry.sdk.trace.data.SpanData;
import io.opentelemetry.sdk.trace.export.SimpleSpanProcessor;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;

class TracingTest extends FakeNodeFixture {
  private static final int CALLS = 50;

  private final ScriptedNode node = own(new ScriptedNode());
  private final InMemorySpanExporter exporter = InMemorySpanExporter.create();
  private final Tracer tracer =
      own(SdkTracerProvider.builder()
              .addSpanProcessor(SimpleSpanProcessor.create(exporter))
              .build())
          .get("test");

  static CallHook tracing(Tracer tracer) {
    return method -> {
      Span span = tracer.spanBuilder("kvstore " + method).setSpanKind(SpanKind.CLIENT).startSpan();
      Map<String, String> headers = new HashMap<>();
      W3CTraceContextPropagator.getInstance()
          .inject(Context.current().with(span), headers, Map::put);

      return new CallHook.Trace(
          headers.get("traceparent"),
          headers.get("tracestate"),
          error -> {
            if (error != null) {
              span.recordException(error).setStatus(StatusCode.ERROR);
            }
            span.end();
          });
    };
  }

  private KvClient tracedClient() {
    return own(builder(node.server.address()).hook(tracing(tracer)).build());
  }

  private static String traceparent(SpanData span) {
    return "00-%s-%s-%s"
        .formatted(span.getTraceId(), span.getSpanId(), span.getSpanContext().getTraceFlags());
  }

  @Test
  void readmeShowsTheTestedHook() throws Exception {
    String readme = Files.readString(Path.of("../README.md"));
    int start = readme.indexOf("static CallHook tracing");
    String example = readme.substring(start, readme.indexOf("```", start));
    String source =
        Files.readString(Path.of("src/test/java/io/github/kvstore/client/TracingTest.java"));
    assertThat(source).containsIgnoringWhitespaces(example);
  }

  @Test
  void concurrentCallsOnAStreamHaveTheirOwnSpansAndParents() throws Exception {
    node.servesPipelines = true;
    AsyncKvClient client = tracedClient().async();
    node.warmUp(client);

    Map<String, String> parents = new HashMap<>();
    List<CompletableFuture<Long>> puts = new ArrayList<>();
    for (int i = 0; i < CALLS; i++) {
      Span parent = tracer.spanBuilder("parent").startSpan();
      parents.put("k" + i, parent.getSpanContext().getSpanId());
      try (var _ = parent.makeCurrent()) {
        puts.add(client.put("k" + i, 1));
      }
    }

    var stream = node.streams.take();
    Map<String, String> keys = new HashMap<>();
    for (int i = 0; i < CALLS; i++) {
      PipelinedCall call = stream.request().take();
      keys.put(call.getTraceparent(), PutRequest.parseFrom(call.getRequest()).getKey());
      stream.send(stored(i, 1));
    }
    puts.forEach(CompletableFuture::join);

    assertThat(keys).hasSize(CALLS);
    assertThat(exporter.getFinishedSpanItems())
        .hasSize(CALLS)
        .allSatisfy(span -> {
          assertThat(span.getName()).isEqualTo("kvstore Put");
          assertThat(span.getParentSpanId()).isEqualTo(parents.get(keys.get(traceparent(span))));
        });
  }

  @Test
  void unaryAttemptsShareOneSpanThatHasTheFinalError() throws Exception {
    var put = tracedClient().async().put("a", 1);
    node.puts.take().out().onError(Status.UNAVAILABLE.asException());
    var retry = node.puts.take();
    String header = node.traceparent;
    retry.fail(Code.ABORTED, "VERSION_MISMATCH");
    assertThatThrownBy(put::get).hasCauseInstanceOf(VersionMismatchException.class);

    SpanData span = exporter.getFinishedSpanItems().getFirst();
    assertThat(exporter.getFinishedSpanItems()).hasSize(1);
    assertThat(span.getStatus().getStatusCode()).isEqualTo(StatusCode.ERROR);
    assertThat(header).isEqualTo(traceparent(span));
  }

  @Test
  void cancelledOperationOfASessionEndsItsSpan() throws Exception {
    tracedClient().session().put("a", 1).cancel(false);
    var stream = node.streams.take();
    PipelinedCall call = stream.request().take();
    stream.send(stored(0, 1));

    await(() -> !exporter.getFinishedSpanItems().isEmpty());
    assertThat(call.getTraceparent())
        .isEqualTo(traceparent(exporter.getFinishedSpanItems().getFirst()));
  }

  @Test
  void failingHookAffectsNeitherTheCallNorOtherHooks() throws Exception {
    KvClientBuilder builder =
        builder(node.server.address())
            .hook(tracing(tracer))
            .hook(method -> null)
            .hook(method -> {
              throw new IllegalStateException("expected by the test");
            });
    var put = own(builder.build()).async().put("a", 1);
    node.puts.take().respond(PutResponse.newBuilder().setVersion(7).build());
    assertThat(put.get()).isEqualTo(7);
    assertThat(exporter.getFinishedSpanItems()).hasSize(1);
  }
}
