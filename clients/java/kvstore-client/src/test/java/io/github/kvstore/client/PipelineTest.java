package io.github.kvstore.client;

import static io.github.kvstore.client.ScriptedNode.stored;
import static org.assertj.core.api.Assertions.assertThat;

import io.github.kvstore.v1.DeleteRequest;
import io.github.kvstore.v1.PutRequest;
import io.grpc.Status;
import java.nio.file.Files;
import java.nio.file.Path;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** The rules of pipelining that the shared tests in clients/pipelining do not reach. */
class PipelineTest extends FakeNodeFixture {
  private final ScriptedNode node = own(new ScriptedNode());

  @BeforeEach
  void acceptStreams() {
    node.servesPipelines = true;
  }

  @Test
  void putsAndDeletesShareSlotsAndKeepAGivenId() throws Exception {
    AsyncKvClient client = connect(node.server.address()).async();
    node.warmUp(client);
    var put = client.put("a", 1);
    var stream = node.streams.take();
    String id = PutRequest.parseFrom(stream.request().take().getRequest()).getRequestId();
    stream.send(stored(0, 1));
    put.get();

    client.put("a", 1, PutOptions.defaults().withRequestId("mine"));
    client.delete("a");
    assertThat(PutRequest.parseFrom(stream.request().take().getRequest()).getRequestId())
        .isEqualTo("mine");
    assertThat(DeleteRequest.parseFrom(stream.request().take().getRequest()).getRequestId())
        .startsWith("kvseq.")
        .isEqualTo(id.replaceFirst("\\.1$", ".2"));
  }

  @Test
  void deadlineOfTheStreamAtAProxyFailsNoRead() throws Exception {
    AsyncKvClient client = connect(node.server.address()).async();
    node.warmUp(client);
    client.get("a");
    var stream = node.streams.take();
    var sent = stream.request().take();
    stream.out().onError(Status.DEADLINE_EXCEEDED.asException());
    assertThat(node.streams.take().request().take().getRequest()).isEqualTo(sent.getRequest());
  }

  @Test
  void newTokenMovesLaterCallsToANewStream(@TempDir Path directory) throws Exception {
    Path token = Files.writeString(directory.resolve("token"), "first");
    KvClient client =
        own(builder("http://" + node.server.address()).securityDirectory(directory).build());
    node.warmUp(client.async());
    var earlier = client.async().put("a", 1);
    var old = node.streams.take();
    old.request().take();

    Files.writeString(token, "second");
    await(() -> client.transport.security().token().equals("second"));
    client.async().put("b", 1);
    await(() -> !node.streams.queue.isEmpty() || !old.request().isEmpty());
    assertThat(old.request()).isEmpty();
    assertThat(node.authorization).isEqualTo("Bearer second");
    old.send(stored(0, 7));
    assertThat(earlier.get()).isEqualTo(7);
  }
}
