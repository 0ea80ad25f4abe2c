package io.github.kvstore.client;

import java.util.ArrayDeque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.Set;
import java.util.function.Function;

/** Pairs the elements of two arrays by hash, in linear time. */
final class ElementMatching {
  private final Map<JsonPart, JsonPart> partners = new HashMap<>();
  private List<JsonPart> unmatchedOld;
  private List<JsonPart> unmatchedNew;

  /** Starts with the common prefix and suffix, so that equal elements keep their positions. */
  ElementMatching(List<JsonPart> old, List<JsonPart> current) {
    int start = 0;
    int oldEnd = old.size();
    int newEnd = current.size();
    while (start < Math.min(oldEnd, newEnd) && old.get(start).hasSameText(current.get(start))) {
      partners.put(current.get(start), old.get(start));
      start++;
    }
    while (start < Math.min(oldEnd, newEnd)
        && old.get(oldEnd - 1).hasSameText(current.get(newEnd - 1))) {
      partners.put(current.get(--newEnd), old.get(--oldEnd));
    }
    unmatchedOld = old.subList(start, oldEnd);
    unmatchedNew = current.subList(start, newEnd);
  }

  /** Pairs the remaining elements that have equal keys, in order. */
  void matchBy(Function<JsonPart, ?> key) {
    if (isComplete()) {
      return;
    }

    Map<Object, Queue<JsonPart>> candidates = new HashMap<>();
    for (JsonPart element : unmatchedOld) {
      candidates.computeIfAbsent(key.apply(element), _ -> new ArrayDeque<>(1)).add(element);
    }
    for (JsonPart element : unmatchedNew) {
      Queue<JsonPart> equal = candidates.get(key.apply(element));
      if (equal != null && !equal.isEmpty()) {
        partners.put(element, equal.remove());
      }
    }

    Set<JsonPart> taken = Set.copyOf(partners.values());
    unmatchedOld = unmatchedOld.stream().filter(element -> !taken.contains(element)).toList();
    unmatchedNew = unmatchedNew.stream().filter(it -> !partners.containsKey(it)).toList();
  }

  /** Returns whether at most one of the arrays has elements left. */
  boolean isComplete() {
    return unmatchedOld.isEmpty() || unmatchedNew.isEmpty();
  }

  List<JsonPart> unmatchedOld() {
    return unmatchedOld;
  }

  /** Returns the old element that a new element was paired with, or null. */
  JsonPart partnerOf(JsonPart element) {
    return partners.get(element);
  }
}
