package io.github.kvstore.client;

/** An immutable range of keys, which sort by their UTF-8 bytes. An empty bound means no bound. */
public final class KeyRange {
  final String prefix;
  final String start;
  final String end;
  final boolean all;

  private KeyRange(String prefix, String start, String end, boolean all) {
    this.prefix = Checks.key(prefix);
    this.start = Checks.key(start);
    this.end = Checks.key(end);
    this.all = all;
  }

  /**
   * Selects every key. To delete a range that extends to the first or the last key of the store,
   * start from this range, as in {@code KeyRange.all().withStart("m")}.
   */
  public static KeyRange all() {
    return new KeyRange("", "", "", true);
  }

  /** Selects the keys that begin with a prefix. */
  public static KeyRange prefix(String prefix) {
    return new KeyRange(prefix, "", "", false);
  }

  /** Selects the keys from {@code start}, inclusive, to {@code end}, exclusive. */
  public static KeyRange between(String start, String end) {
    return new KeyRange("", start, end, false);
  }

  /** Replaces the prefix. */
  public KeyRange withPrefix(String prefix) {
    return new KeyRange(prefix, start, end, false);
  }

  /** Replaces the inclusive lower bound. */
  public KeyRange withStart(String start) {
    return new KeyRange(prefix, start, end, staysOpen(start));
  }

  /** Replaces the exclusive upper bound. */
  public KeyRange withEnd(String end) {
    return new KeyRange(prefix, start, end, staysOpen(end));
  }

  /** An empty bound withdraws {@link #all}, because it is usually a value that was never set. */
  private boolean staysOpen(String bound) {
    return all && !Checks.key(bound).isEmpty();
  }

  @Override
  public String toString() {
    return "KeyRange[prefix=" + prefix + ", start=" + start + ", end=" + end + "]";
  }
}
