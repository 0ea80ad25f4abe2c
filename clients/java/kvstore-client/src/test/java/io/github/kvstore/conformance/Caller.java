package io.github.kvstore.conformance;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.github.kvstore.client.AsyncKvClient;
import io.github.kvstore.client.Entry;
import io.github.kvstore.client.KvClient;
import io.github.kvstore.client.KvClientBuilder;
import io.github.kvstore.client.KvException;
import io.github.kvstore.client.OutcomeUnknownException;
import io.grpc.Metadata;
import io.grpc.stub.MetadataUtils;
import java.time.Duration;
import java.util.Optional;
import java.util.Scanner;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;

/** Makes the concurrent calls that clients/pipelining/caller.py requests. */
final class Caller {
  private Caller() {}

  public static void main(String[] args) {
    KvClientBuilder builder = KvClient.builder().pipelining(!args[0].equals("off"));
    if (args[0].equals("header")) {
      var headers = new Metadata();
      headers.put(Metadata.Key.of("x-caller", Metadata.ASCII_STRING_MARSHALLER), "1");
      builder.interceptor(MetadataUtils.newAttachHeadersInterceptor(headers));
    }

    try (KvClient client = builder.build();
        Scanner input = new Scanner(System.in, UTF_8)) {
      while (input.hasNextLine()) {
        for (String call : input.nextLine().split(";", -1)) {
          start(client.async(), call.split(" ", -1));
        }
      }
    }
  }

  private static void start(AsyncKvClient shared, String[] words) {
    AsyncKvClient client = shared.withTimeout(Duration.ofMillis(Long.parseLong(words[4])));
    CompletableFuture<?> call =
        words[1].equals("put") ? client.putText(words[2], words[3]) : client.get(words[2]);

    long cancelMillis = Long.parseLong(words[5]);
    if (cancelMillis > 0) {
      CompletableFuture.delayedExecutor(cancelMillis, TimeUnit.MILLISECONDS)
          .execute(() -> call.cancel(false));
    }
    var _ =
        call.whenComplete((result, error) ->
            System.out.println(words[0] + " " + outcome(result, error, words[3])));
  }

  private static String outcome(Object result, Throwable error, String value) {
    if (error != null) {
      boolean isCertain =
          error instanceof KvException && !(error instanceof OutcomeUnknownException);
      return isCertain ? "failed" : "unknown";
    }
    if (result instanceof Optional<?> found) {
      return found
          .map(Entry.class::cast)
          .map(it -> "ok " + it.version() + " " + it.text())
          .orElse("missing");
    }
    return "ok " + result + " " + value;
  }
}
