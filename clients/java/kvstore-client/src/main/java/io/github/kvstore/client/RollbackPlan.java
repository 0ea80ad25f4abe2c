package io.github.kvstore.client;

import java.util.List;

/** The changes that would return a prefix to its state at a time. */
public final class RollbackPlan {
  private final List<List<RollbackStep>> pages;
  private final List<String> unreachableKeys;
  private final List<String> leasedKeys;
  private final boolean approximate;

  RollbackPlan(
      List<List<RollbackStep>> pages,
      List<String> unreachableKeys,
      List<String> leasedKeys,
      boolean approximate) {
    this.pages = List.copyOf(pages);
    this.unreachableKeys = List.copyOf(unreachableKeys);
    this.leasedKeys = List.copyOf(leasedKeys);
    this.approximate = approximate;
  }

  /** Returns the steps in key order. Each page is applied as one transaction. */
  public List<List<RollbackStep>> pages() {
    return pages;
  }

  /** Returns the keys whose history does not reach that time. */
  public List<String> unreachableKeys() {
    return unreachableKeys;
  }

  /** Returns the changed keys that the plan leaves alone, because they had or have a lease. */
  public List<String> leasedKeys() {
    return leasedKeys;
  }

  /**
   * Returns whether the time is before {@link HistoryPolicy#consistentSince}, so that the plan may
   * include only part of a transaction.
   */
  public boolean approximate() {
    return approximate;
  }

  @Override
  public String toString() {
    return "RollbackPlan[pages=%s, unreachableKeys=%s, leasedKeys=%s]"
        .formatted(pages(), unreachableKeys(), leasedKeys());
  }
}
