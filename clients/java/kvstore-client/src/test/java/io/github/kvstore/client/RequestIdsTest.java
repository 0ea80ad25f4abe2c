package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;

import io.grpc.Metadata;
import java.time.Instant;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

class RequestIdsTest {
  private Instant now = Instant.parse("2026-01-01T00:00:00Z");
  private final RequestIds ids = new RequestIds(() -> now);

  @BeforeEach
  void offerSequences() {
    var headers = new Metadata();
    headers.put(RequestIds.SEQUENCES, "1");
    ids.observe(headers);
  }

  private static String successor(RequestIds.Id first) {
    return first.text().replaceFirst("\\.1$", ".2");
  }

  @Test
  void idsAreRandomUnlessTheLatestStreamOffersSequences() {
    assertThat(ids.next().text()).matches("kvseq\\.[0-9a-f]{32}\\.1");

    ids.observe(new Metadata());
    RequestIds.Id random = ids.next();
    assertThat(random.text()).matches("[0-9a-f]{32}");
    random.release();
    offerSequences();
    assertThat(ids.next().text()).matches("kvseq\\.[0-9a-f]{32}\\.1");
  }

  @Test
  void slotThatWasReleasedLastIsTakenFirst() {
    RequestIds.Id a = ids.next();
    RequestIds.Id b = ids.next();
    RequestIds.Id failed = ids.next();
    b.release();
    a.release();
    assertThat(ids.next().text()).isEqualTo(successor(a));
    assertThat(ids.next().text()).isEqualTo(successor(b));
    assertThat(ids.next().text()).endsWith(".1").isNotIn(a.text(), b.text(), failed.text());
  }

  @Test
  void successOfAnAttemptAndItsHedgeReleasesTheSlotOnce() {
    RequestIds.Id id = ids.next();
    id.release();
    assertThat(ids.next().text()).isEqualTo(successor(id));
    id.release();
    assertThat(ids.next().text()).endsWith(".1");
  }

  @Test
  void slotIsDroppedTenSecondsAfterItWasTaken() {
    RequestIds.Id slow = ids.next();
    now = now.plusMillis(1);
    RequestIds.Id recent = ids.next();
    now = now.plusSeconds(10);
    recent.release();
    slow.release();
    assertThat(ids.next().text()).isEqualTo(successor(recent));
    assertThat(ids.next().text()).endsWith(".1");
  }

  @Test
  void slotIsDroppedWhenTheClockIsSetBack() {
    ids.next().release();
    now = now.minusSeconds(1);
    assertThat(ids.next().text()).endsWith(".1");
  }
}
