package io.github.kvstore.client;

import java.util.Optional;

/**
 * The version that a conditional write requires.
 *
 * @param version the version, or 0 if the key must not exist
 * @param source the entry that supplied the version, or null if no entry did
 */
record ExpectedVersion(long version, Entry source) {
  static ExpectedVersion of(long version) {
    return new ExpectedVersion(Checks.version(version), null);
  }

  static ExpectedVersion of(Optional<Entry> read) {
    if (read.isEmpty()) {
      return of(0);
    }

    Entry entry = read.get();
    if (entry.version() == 0) {
      throw Errors.invalid(
          "INVALID_OPTION",
          "the entry of \"%s\" is a transaction's own write, which has no version; get the key again"
              .formatted(entry.key()));
    }

    return new ExpectedVersion(entry.version(), entry);
  }

  long forKey(String key) {
    sourceFor(key);
    return version;
  }

  /** Rejects the entry of another key, because its version could match by accident. */
  Entry sourceFor(String key) {
    if (source != null && !source.key().equals(key)) {
      throw Errors.invalid(
          "INVALID_OPTION",
          "the condition on \"%s\" has the entry of \"%s\"; pass the result of get(\"%s\")"
              .formatted(key, source.key(), key));
    }

    return source;
  }
}
