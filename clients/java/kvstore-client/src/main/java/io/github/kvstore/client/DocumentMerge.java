package io.github.kvstore.client;

import java.util.Comparator;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Supplier;

/**
 * A three-way merge of JSON documents. The base is the stored document as the application's type
 * encodes it, and the differences from the base to the new document are applied to the stored one.
 */
final class DocumentMerge {
  /** An update that cannot keep the part of the stored document at the pointer. */
  static final class Conflict extends RuntimeException {
    private static final long serialVersionUID = 1L;

    final String pointer;

    Conflict(JsonPart part, String problem) {
      super(problem);
      this.pointer = part.pointer();
    }
  }

  private final List<BeanMapping> mappings;
  private final Supplier<Set<String>> generatedColumns;
  private final Set<JsonPart> unchangedArrays;
  private final StringBuilder output = new StringBuilder();
  private JsonPart firstKept;
  private boolean hasUncertainElements;

  /**
   * Creates a merge for one use.
   *
   * @param mappings the classes in the base, for their aliases
   * @param generatedColumns supplies the columns of the base that differ on each read
   * @param unchangedArrays the stored arrays to keep, of which the base may have only a sample
   */
  DocumentMerge(
      List<BeanMapping> mappings,
      Supplier<Set<String>> generatedColumns,
      Set<JsonPart> unchangedArrays) {
    this.unchangedArrays = unchangedArrays;
    this.mappings = mappings;
    this.generatedColumns = generatedColumns;
  }

  String merge(JsonPart stored, JsonPart base, JsonPart updated) {
    append(stored, base, updated);
    return output.toString();
  }

  /** Returns whether an array has elements that differ from the base in their known members. */
  boolean hasUncertainElements() {
    return hasUncertainElements;
  }

  /** Returns an unknown member or a rounded number that the base has lost, or null. */
  JsonPart findLoss(JsonPart stored, JsonPart base) {
    var unchanged = new DocumentMerge(mappings, generatedColumns, Set.of());
    unchanged.append(stored, base, base);
    return unchanged.firstKept;
  }

  private void append(JsonPart stored, JsonPart base, JsonPart updated) {
    if (stored.isArray() && unchangedArrays.contains(stored)) {
      stored.appendTo(output);
    } else if (stored.hasSameText(base)) {
      updated.appendTo(output);
    } else if (stored.isObject() && base.isObject() && updated.isObject()) {
      appendObject(stored, base, updated);
    } else if (stored.isArray() && base.isArray() && updated.isArray()) {
      appendArray(stored, base, updated);
    } else if (base.hasSameText(updated)) {
      boolean isRounded = stored.isNumber() && base.isNumber() && !stored.hasSameData(base);
      keep(stored, isRounded || !stored.children().isEmpty());
    } else {
      updated.appendTo(output);
    }
  }

  private void keep(JsonPart stored, boolean isLostInBase) {
    if (isLostInBase && firstKept == null) {
      firstKept = stored;
    }
    stored.appendTo(output);
  }

  private void appendObject(JsonPart stored, JsonPart base, JsonPart updated) {
    output.append('{');
    Set<String> renamed = new HashSet<>();
    for (JsonPart member : stored.children()) {
      String name = member.name();
      if (base.member(name) == null && updated.member(name) == null) {
        String known = writtenName(name, base);
        if (known == null
            || stored.member(known) != null
            || (base.member(known) == null && updated.member(known) == null)) {
          startChild(member);
          keep(member, known == null);
        } else if (renamed.add(known)) {
          appendMember(member, base.member(known), updated.member(known));
        }
      } else if (member.equals(stored.member(name))) { // The last duplicate counts.
        appendMember(member, base.member(name), updated.member(name));
      }
    }

    for (JsonPart member : updated.children()) {
      if (stored.member(member.name()) == null && !renamed.contains(member.name())) {
        appendMember(null, null, member);
      }
    }
    output.append('}');
  }

  /** Appends a member or an element, unless the application has removed it. */
  private void appendMember(JsonPart stored, JsonPart base, JsonPart updated) {
    if (updated == null) {
      return;
    }

    startChild(updated);
    if (base == null) {
      updated.appendTo(output);
    } else {
      append(stored, base, updated);
    }
  }

  private void startChild(JsonPart child) {
    char last = output.charAt(output.length() - 1);
    if (last != '{' && last != '[') {
      output.append(',');
    }
    child.appendNameTo(output);
  }

  /** Returns the name that an object's class writes for a stored member, or null if it has none. */
  private String writtenName(String storedName, JsonPart base) {
    for (BeanMapping mapping : mappings) {
      String name = mapping.writtenName(storedName);
      if (name != null && mapping.describes(base)) {
        return name;
      }
    }
    return null;
  }

  private void appendArray(JsonPart stored, JsonPart base, JsonPart updated) {
    if (stored.children().size() != base.children().size()) {
      appendResized(stored, base, updated);
      return;
    }

    Map<JsonPart, JsonPart> sources = sourcesOf(stored, base);
    var matching = new ElementMatching(base.children(), updated.children());
    matching.matchBy(JsonPart::text);
    matching.matchBy(element -> element.canonical(Set.of()));
    if (findAmbiguousLoss(matching, sources) != null) {
      matching.matchBy(element -> element.canonical(generatedColumns.get()));
    }
    JsonPart lost = findAmbiguousLoss(matching, sources);
    if (lost != null) {
      throw new Conflict(lost, "it is in an array element that was changed or replaced");
    }

    // A set that the application has not changed keeps its stored order.
    List<JsonPart> elements = updated.children();
    if (hasUncertainElements && base.hasSameText(updated)) {
      Comparator<JsonPart> storedOrder =
          Comparator.comparingInt(element -> sources.get(matching.partnerOf(element)).offset());
      elements = elements.stream().sorted(storedOrder).toList();
    }

    output.append('[');
    for (JsonPart element : elements) {
      JsonPart before = matching.partnerOf(element);
      appendMember(sources.get(before), before, element);
    }
    output.append(']');
  }

  /** An element that is gone may have become one of the new elements, but which one is unknown. */
  private JsonPart findAmbiguousLoss(ElementMatching matching, Map<JsonPart, JsonPart> sources) {
    if (!matching.isComplete()) {
      for (JsonPart gone : matching.unmatchedOld()) {
        JsonPart lost = findLoss(sources.get(gone), gone);
        if (lost != null) {
          return lost;
        }
      }
    }
    return null;
  }

  /** Handles a type that drops or adds elements, as a set does with duplicates. */
  private void appendResized(JsonPart stored, JsonPart base, JsonPart updated) {
    Set<String> known = new HashSet<>();
    base.children().forEach(element -> known.add(element.canonical(Set.of())));
    boolean isLossy =
        !stored.children().stream().allMatch(it -> known.contains(it.canonical(Set.of())));

    if (base.hasSameText(updated)) {
      keep(stored, isLossy);
    } else if (isLossy) {
      throw new Conflict(stored, "the type does not keep all elements of this changed array");
    } else {
      updated.appendTo(output);
    }
  }

  /** Maps each element of the base to its stored element. A set may have reordered them. */
  private Map<JsonPart, JsonPart> sourcesOf(JsonPart stored, JsonPart base) {
    ElementMatching reordered = null;
    if (!stored.extendsWith(base, _ -> true)) {
      hasUncertainElements = true;
      Map<String, Long> unchanged = stored.columnHashes();
      unchanged.entrySet().retainAll(base.columnHashes().entrySet());
      reordered = new ElementMatching(stored.children(), base.children());
      reordered.matchBy(element -> element.hashOfColumns(unchanged.keySet()));
    }

    Map<JsonPart, JsonPart> sources = HashMap.newHashMap(base.children().size());
    for (int index = 0; index < base.children().size(); index++) {
      JsonPart element = base.children().get(index);
      boolean isMatched = reordered != null && reordered.isComplete();
      sources.put(element, isMatched ? reordered.partnerOf(element) : stored.children().get(index));
    }
    return sources;
  }
}
