package io.github.kvstore.client;

import io.grpc.Status.Code;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.invoke.MethodType;
import java.lang.reflect.GenericArrayType;
import java.lang.reflect.ParameterizedType;
import java.lang.reflect.Type;
import java.util.Collection;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;

/** Encodes a value that replaces an entry, and keeps what the entry's type could not hold. */
final class Update {
  private final JsonCodec codec;
  private final Type type;
  private final EncodedClasses classes;

  private Update(JsonCodec codec, Type type, EncodedClasses classes) {
    this.classes = classes;
    this.codec = codec;
    this.type = type;
  }

  /** Returns the text to store. The entry is null if the put is not an update. */
  static String encode(Json json, Entry entry, Object value) {
    List<Type> types = entry == null ? List.of() : entry.readTypes();
    if (types.isEmpty() || value instanceof JsonText) {
      return json.encode(value);
    }
    var classes = new EncodedClasses(json.codec());
    String text = json.encode(value, it -> classes.encode(it, /* check= */ true));

    // Threads may share an entry and read it as different types, so the value's own type wins.
    Type type =
        types.stream()
            .filter(it -> isInstance(it, value))
            .findFirst()
            .or(() -> types.stream().filter(it -> !isUntyped(it)).findFirst())
            .orElse(types.getFirst());
    try {
      var update = new Update(json.codec(), type, classes);
      return isInstance(type, value)
          ? update.merge(entry.text(), text)
          : update.replace(entry.text(), text);
    } catch (DocumentMerge.Conflict e) {
      throw rejection(entry.key(), e.pointer, e);
    } catch (RuntimeException e) {
      throw rejection(entry.key(), "", e);
    }
  }

  /** Handles a value of another type than the read, which has no base to be compared with. */
  private String replace(String storedText, String newText) {
    JsonPart base = JsonPart.parse(reencode(storedText));
    JsonPart lost = mergeFor(storedText, base, Set.of()).findLoss(JsonPart.parse(storedText), base);
    if (lost != null) {
      throw new DocumentMerge.Conflict(
          lost, "it was read as " + type.getTypeName() + ", and the new value has another type");
    }
    return newText;
  }

  private String merge(String storedText, String newText) {
    JsonPart stored = JsonPart.parse(storedText);
    JsonPart updated = JsonPart.parse(newText);

    // Arrays are most of a large document, and an unchanged array need not be decoded again.
    Set<JsonPart> unchanged = new HashSet<>();
    findUnchangedArrays(stored, updated, unchanged);
    String source = stored.sampled(unchanged::contains);
    JsonPart base = unchanged.isEmpty() ? null : baseOfSample(source);
    if (base == null) {
      unchanged.clear();
      source = storedText;
      String baseText = reencode(storedText);
      if (baseText.equals(storedText)) {
        return newText;
      }
      base = JsonPart.parse(baseText);
    }

    DocumentMerge merge = mergeFor(source, base, unchanged);
    String merged = merge.merge(stored, base, updated);
    if (merged.equals(newText)
        || (!merge.hasUncertainElements() && sampleReadsBack(merged, updated))) {
      return merged;
    }

    JsonPart difference = findDifference(merged, newText);
    if (difference != null) {
      throw new DocumentMerge.Conflict(
          difference, "the stored members would make it read back with another value");
    }
    return merged;
  }

  private DocumentMerge mergeFor(String source, JsonPart base, Set<JsonPart> unchangedArrays) {
    return new DocumentMerge(
        classes.mappings(), new Lazy<>(() -> generatedColumns(source, base)), unchangedArrays);
  }

  /** Collects the stored arrays that differ from the new ones only in unknown members. */
  private void findUnchangedArrays(JsonPart stored, JsonPart updated, Set<JsonPart> found) {
    if (stored.isArray() && stored.extendsWith(updated, classes::allIgnore)) {
      found.add(stored);
    } else if (stored.isObject() && updated.isObject()) {
      for (JsonPart member : updated.children()) {
        JsonPart before = stored.member(member.name());
        if (before != null) {
          findUnchangedArrays(before, member, found);
        }
      }
    }
  }

  /** Returns null if the type rejects or alters the sample, as a computed total would. */
  private JsonPart baseOfSample(String sample) {
    try {
      JsonPart base = JsonPart.parse(reencode(sample));
      return JsonPart.parse(sample).extendsWith(base, _ -> true) ? base : null;
    } catch (RuntimeException e) {
      return null;
    }
  }

  /**
   * Checks the document with only the first element of each array. That suffices, because an
   * element is either new, or is the stored form of an element that the application has not
   * changed.
   */
  private boolean sampleReadsBack(String merged, JsonPart updated) {
    try {
      return findDifference(JsonPart.parse(merged).sampled(_ -> true), updated.sampled(_ -> true))
          == null;
    } catch (RuntimeException e) {
      return false; // The type rejects the shorter arrays.
    }
  }

  /** Returns a part that reads differently from the two texts, or null. */
  private JsonPart findDifference(String merged, String newText) {
    String actual = reencode(merged);
    if (actual.equals(newText)) {
      return null;
    }

    // A read may normalize the new value too, for example the offset of a time.
    JsonPart expected = JsonPart.parse(reencode(newText));
    return findDifference(JsonPart.parse(actual), expected, generatedColumns(newText, expected));
  }

  private static JsonPart findDifference(JsonPart actual, JsonPart expected, Set<String> ignored) {
    if (actual.canonical(ignored).equals(expected.canonical(ignored))) {
      return null;
    }
    if (actual.isObject() && expected.isObject()) {
      for (JsonPart member : actual.children()) {
        JsonPart other = expected.member(member.name());
        JsonPart difference = other == null ? member : findDifference(member, other, ignored);
        if (difference != null) {
          return difference;
        }
      }
    }
    return actual;
  }

  /** Returns the columns that differ in a second read of the text, such as random ids. */
  private Set<String> generatedColumns(String text, JsonPart firstRead) {
    Map<String, Long> columns = firstRead.columnHashes();
    columns.entrySet().removeAll(JsonPart.parse(reencode(text)).columnHashes().entrySet());
    return columns.keySet();
  }

  private String reencode(String text) {
    try {
      return classes.encode(codec.decode(text, type), /* check= */ false);
    } catch (IOException e) {
      throw new UncheckedIOException(e.getMessage(), e);
    }
  }

  private static boolean isInstance(Type type, Object value) {
    Class<?> raw = rawClass(type);
    return raw == Object.class
        ? (value instanceof Map || value instanceof Collection)
        : MethodType.methodType(raw).wrap().returnType().isInstance(value);
  }

  private static boolean isUntyped(Type type) {
    return type instanceof Class<?> raw
        && (raw == Object.class
            || raw == Map.class
            || raw == List.class
            || raw.getSimpleName().equals("JsonNode"));
  }

  private static Class<?> rawClass(Type type) {
    return switch (type) {
      case Class<?> raw -> raw;
      case ParameterizedType generic -> rawClass(generic.getRawType());
      case GenericArrayType array -> rawClass(array.getGenericComponentType()).arrayType();
      case com.fasterxml.jackson.databind.JavaType jackson2 -> jackson2.getRawClass();
      default -> Object.class;
    };
  }

  private static KvException rejection(String key, String pointer, Exception cause) {
    String message =
        "the update of \"%s\" cannot keep the stored value at \"%s\": %s"
            .formatted(key, pointer, cause.getMessage());
    var error =
        new InvalidArgumentException(
            Code.INVALID_ARGUMENT,
            "INVALID_VALUE",
            message + "; use a patch, or replace the document with ifVersion or putText",
            Map.of("key", key, "pointer", pointer));
    error.initCause(cause);
    return error;
  }
}
