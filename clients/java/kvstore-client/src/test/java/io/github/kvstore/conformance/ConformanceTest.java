package io.github.kvstore.conformance;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.fasterxml.jackson.databind.JsonNode;
import io.github.kvstore.client.KvClient;
import io.github.kvstore.client.KvClientBuilder;
import io.github.kvstore.client.KvTest;
import io.github.kvstore.client.KvTestServer;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.Stream;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.TestFactory;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/**
 * Runs the cases in clients/conformance in each form of the API. This package is separate from the
 * client's, so that it can use only the public API.
 */
@KvTest
@EnabledIfEnvironmentVariable(named = "KVSTORE", matches = ".+")
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
final class ConformanceTest {
  private static final Path SUITE = Path.of("../../conformance");

  @AutoClose private KvClient client;

  @BeforeAll
  void connectToTestServer(KvTestServer server) {
    connect(server.clientBuilder());
  }

  private KvClient connect(KvClientBuilder builder) {
    client =
        builder.timeout(Duration.ofSeconds(30)).listener(TransactionMistakes::pauseCall).build();
    return client;
  }

  /**
   * Runs the suite against KVSTORE_ENDPOINTS, without Maven. An argument selects the cases whose
   * names contain it.
   */
  public static void main(String[] args) throws IOException {
    var suite = new ConformanceTest();
    int passed = 0;
    int failed = 0;
    String pipelining = System.getenv("CONFORMANCE_PIPELINING");
    KvClient external = suite.connect(KvClient.builder().pipelining(!"off".equals(pipelining)));
    for (int started = 0; pipelining != null && started < 12; started++) {
      readUntilClosed(external);
    }

    try (external) {
      for (DynamicTest test : suite.cases()) {
        if (args.length > 0 && !test.getDisplayName().contains(args[0])) {
          continue;
        }
        try {
          test.getExecutable().execute();
          passed++;
        } catch (Throwable e) {
          System.err.println("FAILED " + test.getDisplayName());
          e.printStackTrace();
          failed++;
        }
      }
    }
    System.out.println(passed + " passed, " + failed + " failed");
    System.exit(passed > 0 && failed == 0 ? 0 : 1);
  }

  private static void readUntilClosed(KvClient client) {
    var _ = client.async().get("absent").thenRunAsync(() -> readUntilClosed(client));
  }

  @TestFactory
  List<DynamicTest> cases() throws IOException {
    List<DynamicTest> tests = new ArrayList<>();
    try (Stream<Path> files = Files.list(SUITE)) {
      for (Path file : files.filter(path -> path.toString().endsWith(".json")).sorted().toList()) {
        for (JsonNode testCase : CaseRun.JSON.readTree(file.toFile())) {
          JsonNode clients = testCase.get("clients");
          if (clients != null && !CaseRun.JSON.treeToValue(clients, List.class).contains("java")) {
            continue;
          }
          for (Steps.Form form : Steps.Form.values()) {
            String name = file.getFileName() + " " + testCase.get("name").textValue() + " " + form;
            tests.add(DynamicTest.dynamicTest(name, () -> run(form, testCase.get("steps"))));
          }
        }
      }
    }
    assertThat(tests).isNotEmpty();
    return tests;
  }

  @ParameterizedTest
  @CsvSource(
      delimiter = '|',
      textBlock =
          """
          unknown step     | {"op": "frob"}
          unread fields    | {"op": "get", "key": "$P", "frob": 1}
          unread fields    | {"op": "txn", "do": [{"op": "get", "key": "$P", "frob": 1}]}
          unknown matcher  | {"op": "put", "key": "$P", "value": "1", "expect": {"version": {"frob": 1}}}
          result.value     | {"op": "get", "key": "$P", "expect": {"value": "1"}}
          error: expected  | {"op": "get", "key": "$P", "error": {"code": "INTERNAL", "reason": ""}}
          InvalidArgument  | {"op": "get", "key": "", "error": {"code": "INVALID_ARGUMENT", "reason": ""}}
          """)
  void unknownStepsAndUnmetExpectationsFail(String message, String step) throws IOException {
    JsonNode steps = CaseRun.JSON.readTree("[" + step + "]");
    assertThatThrownBy(() -> run(Steps.Form.BLOCKING, steps)).hasMessageContaining(message);
  }

  private void run(Steps.Form form, JsonNode steps) {
    try (var performer = new Steps(client, form)) {
      new CaseRun(performer::perform).run(steps);
    }
  }
}
