package io.github.kvstore.client;

/** The consistency level of a read. */
public enum Consistency {
  /** Sees every write that was acknowledged before the read started. */
  LINEARIZABLE,
  /** Linearizable, and reads one point-in-time snapshot across all shards and pages. */
  SNAPSHOT,
  /** Served without contacting the leader, so the result may be out of date. */
  STALE,
  /** Served under the leader lease, if the operator has enabled lease reads. */
  LEASE;

  io.github.kvstore.v1.Consistency toProto() {
    return switch (this) {
      case LINEARIZABLE -> io.github.kvstore.v1.Consistency.CONSISTENCY_LINEARIZABLE;
      case SNAPSHOT -> io.github.kvstore.v1.Consistency.CONSISTENCY_SNAPSHOT;
      case STALE -> io.github.kvstore.v1.Consistency.CONSISTENCY_STALE;
      case LEASE -> io.github.kvstore.v1.Consistency.CONSISTENCY_LEASE;
    };
  }
}
