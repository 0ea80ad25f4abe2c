package io.github.kvstore.spring;

import org.springframework.util.Assert;

/** Bounds one traversal of a cached value. */
final class WorkLimit {
  static final int MAX_DEPTH = 200;
  static final int MAX_STEPS = 2_000_000;

  private long steps;

  void step(int depth) {
    Assert.isTrue(
        depth <= MAX_DEPTH, "it is cyclic, or nested more than " + MAX_DEPTH + " levels deep");
    add(1);
  }

  void add(long count) {
    steps += count;
    checkSize(steps);
  }

  static void checkSize(long size) {
    Assert.isTrue(size <= MAX_STEPS, "traversing it takes more than " + MAX_STEPS + " steps");
  }
}
