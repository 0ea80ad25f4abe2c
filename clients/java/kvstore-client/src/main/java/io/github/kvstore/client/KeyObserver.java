package io.github.kvstore.client;

import java.util.ArrayList;
import java.util.List;
import java.util.Optional;

/** Converts the watch of one key into the key's successive states, where empty means missing. */
final class KeyObserver {
  private final boolean repeatAfterReset;
  private boolean stateKnown;
  private long version = -1; // 0 for a missing key

  KeyObserver(boolean repeatAfterReset) {
    this.repeatAfterReset = repeatAfterReset;
  }

  static WatchOptions options(String key) {
    return WatchOptions.key(key).withState().withProgress();
  }

  List<Optional<Entry>> states(List<Change> changes) {
    List<Optional<Entry>> states = new ArrayList<>();
    for (Change change : changes) {
      if (change.kind() == Change.Kind.RESET) {
        stateKnown = false;
      } else if (change.kind() != Change.Kind.PROGRESS || !stateKnown) {
        // Progress without an earlier change means that the complete state lacks the key.
        stateKnown = true;
        long previous = version;
        version = change.entry().map(Entry::version).orElse(0L);
        if (repeatAfterReset || version != previous) {
          states.add(change.entry());
        }
      }
    }
    return states;
  }
}
