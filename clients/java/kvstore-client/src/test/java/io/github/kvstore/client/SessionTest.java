package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.kvstore.v1.PutResponse;
import io.github.kvstore.v1.SessionResponse;
import java.util.List;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;

class SessionTest extends ScriptedCluster {
  private static SessionResponse stored(long id, long version) {
    return SessionResponse.newBuilder()
        .setId(id)
        .setPut(PutResponse.newBuilder().setVersion(version))
        .build();
  }

  @Test
  void fullWindowBlocksUntilAnyResponseArrives() throws Exception {
    KvSession session = client.session(2);
    var stream = first.sessions.take();
    var a = session.put("a", 1);
    var b = session.put("b", 1);
    inBackground(() -> session.put("c", 1));
    long idA = stream.request().take().getId();
    long idB = stream.request().take().getId();
    assertThat(stream.request().poll(100, TimeUnit.MILLISECONDS)).isNull();
    stream.send(stored(idB, 20));
    assertThat(stream.request().take().getPut().getKey()).isEqualTo("c");
    stream.send(stored(idA, 10));
    assertThat(List.of(a.get(), b.get())).containsExactly(10L, 20L);
  }

  @Test
  void brokenStreamLeavesOnlyPendingWritesUnknown() throws Exception {
    KvSession session = client.session();
    var write = session.put("a", 1);
    var read = session.get("a");
    first.sessions.take().drop();
    assertFails(write, OutcomeUnknownException.class);
    assertFails(read, UnavailableException.class);
    assertFails(session.put("b", 1), UnavailableException.class);
    assertThatThrownBy(session::close).isInstanceOf(UnavailableException.class);
    session.close();
  }

  @Test
  void responseOfTheWrongTypeBreaksTheSession() throws Exception {
    var delete = client.session().delete("a");
    var stream = first.sessions.take();
    stream.send(stored(stream.request().take().getId(), 1)).cancelled().get();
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
    second.sessions.take().request().take();
    client.close();
    assertFails(write, OutcomeUnknownException.class);
    assertThatThrownBy(client::session).isInstanceOf(ClientClosedException.class);
  }
}
