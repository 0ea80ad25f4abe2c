package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;

import java.time.Duration;
import org.junit.jupiter.api.Test;

/** A silent node may only be slow, so it gets the whole timeout. */
class SlowNodeTest extends ScriptedCluster {
  @Test
  void timedLockDoesNotCutItsPutShort() throws Exception {
    client.ring(); // Connects outside the lock's timeout.
    var options =
        LockOptions.defaults().withTtl(Duration.ofHours(1)).withTimeout(Duration.ofSeconds(2));

    assertFails(client.async().lock("l", options), DeadlineExceededException.class);
    assertThat(second.puts.queue).isEmpty();
  }
}
