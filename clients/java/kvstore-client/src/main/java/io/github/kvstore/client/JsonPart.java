package io.github.kvstore.client;

import com.fasterxml.jackson.core.JsonFactory;
import com.fasterxml.jackson.core.JsonParser;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.math.BigDecimal;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Consumer;
import java.util.function.Predicate;
import java.util.function.UnaryOperator;
import java.util.stream.Collectors;
import java.util.stream.IntStream;

/**
 * A value within JSON text. Unlike a Jackson tree, it only records positions, so that parts can be
 * compared and copied as text. It does not validate scalars, and is not thread-safe.
 */
final class JsonPart {
  private static final JsonFactory JACKSON = new JsonFactory();

  /** Larger objects get a hash table for their members. */
  private static final int LINEAR_SEARCH_MAX = 16;

  private final String source;
  private final JsonPart parent;
  private final String name; // null unless this is a member of an object
  private final int nameStart;
  private final int start;
  private final char first;
  private int end;
  private List<JsonPart> children = List.of(); // null until an array's elements are needed
  private Map<String, JsonPart> membersByName;
  private String column;

  private JsonPart(String source, JsonPart parent, String name, int nameStart, int start) {
    this.source = source;
    this.parent = parent;
    this.name = name;
    this.nameStart = nameStart;
    this.start = start;
    this.first = source.charAt(start);

    if (isObject()) {
      scanChildren();
    } else if (isArray()) {
      children = null;
      end = endOfArray();
    } else if (first == '"') {
      end = endOfString(start);
    } else {
      end = start + 1;
      while (end < source.length() && !endsLiteral(source.charAt(end))) {
        end++;
      }
    }
  }

  static JsonPart parse(String text) {
    int start = skipSeparators(text, 0);
    return new JsonPart(text, null, null, start, start);
  }

  private void scanChildren() {
    children = new ArrayList<>();
    int at = skipSeparators(source, start + 1);
    while (source.charAt(at) != (isObject() ? '}' : ']')) {
      JsonPart child;
      if (isObject()) {
        int nameEnd = endOfString(at);
        child =
            new JsonPart(source, this, string(at, nameEnd), at, skipSeparators(source, nameEnd));
      } else {
        child = new JsonPart(source, this, null, at, at);
      }
      children.add(child);
      at = skipSeparators(source, child.end);
    }
    end = at + 1;
  }

  private int endOfArray() {
    int at = start + 1;
    for (int depth = 1; depth > 0; ) {
      char c = source.charAt(at);
      at = c == '"' ? endOfString(at) : at + 1;
      if (c == '[') {
        depth++;
      } else if (c == ']') {
        depth--;
      }
    }
    return at;
  }

  private static boolean isSeparator(char c) {
    return c <= ' ' || c == ',' || c == ':';
  }

  private static boolean endsLiteral(char c) {
    return isSeparator(c) || c == '}' || c == ']';
  }

  private static int skipSeparators(String text, int from) {
    int at = from;
    while (isSeparator(text.charAt(at))) {
      at++;
    }
    return at;
  }

  private int endOfString(int quote) {
    int at = quote + 1;
    for (char c = source.charAt(at); c != '"'; c = source.charAt(at)) {
      at += c == '\\' ? 2 : 1;
    }
    return at + 1;
  }

  private String string(int from, int to) {
    String content = source.substring(from + 1, to - 1);
    if (content.indexOf('\\') < 0) {
      return content;
    }

    try (JsonParser parser = JACKSON.createParser(source.substring(from, to))) {
      return parser.nextTextValue();
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  boolean isObject() {
    return first == '{';
  }

  boolean isArray() {
    return first == '[';
  }

  boolean isContainer() {
    return isObject() || isArray();
  }

  boolean isNumber() {
    return first == '-' || (first >= '0' && first <= '9');
  }

  int offset() {
    return start;
  }

  String name() {
    return name;
  }

  /** Returns the members or elements, including members with a duplicate name. */
  List<JsonPart> children() {
    if (children == null) {
      scanChildren();
    }
    return children;
  }

  /** Returns the last member of an object with this name, or null. */
  JsonPart member(String wanted) {
    if (children.size() <= LINEAR_SEARCH_MAX) {
      for (int index = children.size() - 1; index >= 0; index--) {
        if (children.get(index).name.equals(wanted)) {
          return children.get(index);
        }
      }
      return null;
    }

    if (membersByName == null) {
      membersByName = HashMap.newHashMap(children.size());
      children.forEach(child -> membersByName.put(child.name, child));
    }
    return membersByName.get(wanted);
  }

  String text() {
    return source.substring(start, end);
  }

  boolean hasSameText(JsonPart other) {
    return this == other
        || (end - start == other.end - other.start
            && source.regionMatches(start, other.source, other.start, end - start));
  }

  void appendTo(StringBuilder output) {
    output.append(text());
  }

  /** Appends the quoted name and the colon of a member, and nothing for an element. */
  void appendNameTo(StringBuilder output) {
    output.append(source, nameStart, start);
  }

  /** Returns the JSON Pointer of this part. */
  String pointer() {
    if (parent == null) {
      return "";
    }
    String step = name == null ? String.valueOf(parent.children.indexOf(this)) : name;
    return parent.pointer() + Documents.pointerTo(step);
  }

  /** Returns the pointer without array indexes, which the same member of all elements shares. */
  private String column() {
    if (column == null) {
      column =
          parent == null ? "" : parent.column() + Documents.pointerTo(name == null ? "" : name);
    }
    return column;
  }

  private void forEachScalar(Consumer<JsonPart> action) {
    if (isContainer()) {
      children().forEach(child -> child.forEachScalar(action));
    } else {
      action.accept(this);
    }
  }

  /** Returns a hash of the scalars of each {@link #column}, regardless of their order. */
  Map<String, Long> columnHashes() {
    Map<String, Long> hashes = new HashMap<>();
    forEachScalar(scalar -> hashes.merge(scalar.column(), scalar.scalarHash(), Long::sum));
    return hashes;
  }

  /** Returns a hash of the scalars in these columns, regardless of their order. */
  long hashOfColumns(Set<String> columns) {
    if (isContainer()) {
      return children().stream().mapToLong(child -> child.hashOfColumns(columns)).sum();
    }
    return columns.contains(column()) ? scalarHash() : 0;
  }

  /** Returns a hash of a scalar and its column that is suitable for summing. */
  private long scalarHash() {
    long hash = (31L * column().hashCode() + canonical(Set.of()).hashCode()) * 0x9E3779B97F4A7C15L;
    return hash ^ (hash >>> 29);
  }

  /**
   * Returns a key that is equal for equal data. It omits the scalars of the given columns, and
   * ignores the order of elements, because a set has none.
   */
  String canonical(Set<String> ignoredColumns) {
    if (isContainer()) {
      return children().stream()
          .map(child -> (isObject() ? quote(child.name) : "") + child.canonical(ignoredColumns))
          .sorted()
          .collect(Collectors.joining(",", String.valueOf(first), ")"));
    }
    if (!ignoredColumns.isEmpty() && ignoredColumns.contains(column())) {
      return "";
    }
    if (isNumber()) {
      try {
        return new BigDecimal(text()).stripTrailingZeros().toString();
      } catch (NumberFormatException | ArithmeticException e) {
        return text(); // The exponent exceeds 32 bits.
      }
    }
    return first == '"' ? quote(string(start, end)) : text();
  }

  private static String quote(String text) {
    return "\"" + text.length() + ":" + text;
  }

  /** Returns the text in which the selected arrays have only their first element. */
  String sampled(Predicate<JsonPart> arrays) {
    if (isObject()) {
      return children.stream()
          .map(child -> source.substring(child.nameStart, child.start) + child.sampled(arrays))
          .collect(Collectors.joining(",", "{", "}"));
    }
    if (!isArray() || !arrays.test(this)) {
      return text();
    }

    int at = skipSeparators(source, start + 1);
    return at == end - 1 ? "[]" : "[" + new JsonPart(source, this, null, at, at).text() + "]";
  }

  boolean hasSameData(JsonPart other) {
    return canonical(Set.of()).equals(other.canonical(Set.of()));
  }

  /** Returns whether this part is the other one with further members, whose names pass a test. */
  boolean extendsWith(JsonPart other, Predicate<String> extraNames) {
    if (hasSameText(other)) {
      return true;
    }
    if (!isContainer() || first != other.first) {
      return !isContainer() && !other.isContainer() && hasSameData(other);
    }
    if (isArray()) {
      return children().size() == other.children().size()
          && IntStream.range(0, children.size())
              .allMatch(at -> children.get(at).extendsWith(other.children.get(at), extraNames));
    }

    int shared = 0;
    for (JsonPart own : children) {
      JsonPart theirs = other.member(own.name);
      if (theirs == null ? !extraNames.test(own.name) : !own.extendsWith(theirs, extraNames)) {
        return false;
      }
      shared += theirs != null && own.equals(member(own.name)) ? 1 : 0;
    }
    return shared == other.children.size();
  }

  /** Returns the text with each number replaced. */
  String withNumbers(UnaryOperator<String> numbers) {
    var output = new StringBuilder();
    int[] copied = {start};
    forEachScalar(scalar -> {
      if (scalar.isNumber()) {
        output.append(source, copied[0], scalar.start).append(numbers.apply(scalar.text()));
        copied[0] = scalar.end;
      }
    });
    return output.append(source, copied[0], end).toString();
  }
}
