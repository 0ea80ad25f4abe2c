package io.github.kvstore.client;

import static io.github.kvstore.client.ScriptedNode.stored;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.kvstore.v1.PipelineResponse;
import io.github.kvstore.v1.PipelinedResult;
import io.github.kvstore.v1.PutRequest;
import java.util.List;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;

class SessionTest extends ScriptedCluster {
  @Test
  void fullWindowBlocksUntilAnyResponseArrives() throws Exception {
    KvSession session = client.session(2);
    var stream = first.streams.take();
    var a = session.put("a", 1);
    var b = session.put("b", 1);
    inBackground(() -> session.put("c", 1));
    stream.request().take();
    stream.request().take();
    assertThat(stream.request().poll(100, TimeUnit.MILLISECONDS)).isNull();
    stream.send(stored(1, 20));
    assertThat(PutRequest.parseFrom(stream.request().take().getRequest()).getKey()).isEqualTo("c");
    stream.send(stored(0, 10));
    assertThat(List.of(a.get(), b.get())).containsExactly(10L, 20L);
  }

  @Test
  void brokenStreamLeavesOnlyPendingWritesUnknown() throws Exception {
    KvSession session = client.session();
    var write = session.put("a", 1);
    var read = session.get("a");
    first.streams.take().drop();
    assertFails(write, OutcomeUnknownException.class);
    assertFails(read, UnavailableException.class);
    assertFails(session.put("b", 1), UnavailableException.class);
    assertThatThrownBy(session::close).isInstanceOf(UnavailableException.class);
    session.close();
  }

  @Test
  void declinedOperationBreaksTheSession() throws Exception {
    var delete = client.session().delete("a");
    var stream = first.streams.take();
    stream.request().take();
    var declined = PipelinedResult.newBuilder().setDeclined(true);
    stream.send(PipelineResponse.newBuilder().addResults(declined).build()).cancelled().get();
    assertFails(delete, OutcomeUnknownException.class);
  }

  @Test
  void frozenNodeTimesOutOperationsAndClose() {
    // The short timeout does not apply to opening the stream, which must succeed.
    SessionStream stream = SessionStream.open(client.transport, client.timeout).await();
    var session = new KvSession(client.transport, SHORT, stream, 1);

    var sent = session.put("a", 1);
    assertFails(session.put("b", 1), DeadlineExceededException.class);
    assertFails(sent, OutcomeUnknownException.class);
    assertThatThrownBy(session::close).isInstanceOf(DeadlineExceededException.class);
  }

  @Test
  void openingFailsOver() throws Exception {
    first.close();
    var write = client.session().put("a", 1);
    second.streams.take().request().take();
    client.close();
    assertFails(write, OutcomeUnknownException.class);
    assertThatThrownBy(client::session).isInstanceOf(ClientClosedException.class);
  }
}
