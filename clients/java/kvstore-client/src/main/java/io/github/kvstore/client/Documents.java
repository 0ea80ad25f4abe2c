package io.github.kvstore.client;

import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;

/** Compares a stored document with what a codec writes after it has read that document. */
final class Documents {
  private static final ObjectMapper MAPPER =
      new ObjectMapper().enable(DeserializationFeature.USE_BIG_DECIMAL_FOR_FLOATS);

  private Documents() {}

  /** A part of a document that a read and a write would change. */
  record Loss(String pointer, String problem) {
    Loss within(String name) {
      return new Loss(pointerTo(name) + pointer, problem);
    }
  }

  /** Returns the JSON Pointer of a top-level member. */
  static String pointerTo(String name) {
    return "/" + name.replace("~", "~0").replace("/", "~1");
  }

  /** Returns whether the text is an object whose members are all named by JSON Pointers. */
  static boolean hasOnlyPointers(String text) throws IOException {
    return namesOf(MAPPER.readTree(text)).stream().allMatch(Documents::isPointer);
  }

  /** Returns whether the text is an object in which no member is named by a JSON Pointer. */
  static boolean lacksPointers(String text) throws IOException {
    JsonNode document = MAPPER.readTree(text);
    return document.isObject() && namesOf(document).stream().noneMatch(Documents::isPointer);
  }

  private static boolean isPointer(String name) {
    return name.isEmpty() || name.startsWith("/");
  }

  /** Returns null if {@code written} differs only in further members, and in strings. */
  static Loss findLoss(String stored, String written) throws IOException {
    return stored.equals(written)
        ? null
        : findLoss(MAPPER.readTree(stored), MAPPER.readTree(written));
  }

  private static Loss findLoss(JsonNode stored, JsonNode written) {
    if (stored.isObject() && written.isObject()) {
      return findLossInMembers(stored, written);
    }
    if (stored.isArray() && written.isArray() && stored.size() == written.size()) {
      Loss loss = findLossInOrder(elementsOf(stored), elementsOf(written));
      // A set has its own order.
      return loss == null || findLossInOrder(sorted(stored), sorted(written)) == null ? null : loss;
    }

    boolean isSame =
        (stored.isNumber() && written.isNumber())
            ? stored.decimalValue().compareTo(written.decimalValue()) == 0
            : stored.equals(written) || (stored.isTextual() && written.isTextual());
    return isSame
        ? null
        : new Loss("", "the type would change this value; correct the value, or use an exact type");
  }

  private static Loss findLossInMembers(JsonNode stored, JsonNode written) {
    for (String name : namesOf(stored)) {
      JsonNode value = stored.get(name);
      JsonNode other = written.get(name);
      // Serializers commonly omit these values.
      if (other == null && (value.isNull() || (value.isContainerNode() && value.isEmpty()))) {
        continue;
      }

      Loss loss =
          other == null
              ? new Loss("", "the type would drop this member; correct its name, or add the field")
              : findLoss(value, other);
      if (loss != null) {
        return loss.within(name);
      }
    }
    return null;
  }

  private static Loss findLossInOrder(List<JsonNode> stored, List<JsonNode> written) {
    for (int index = 0; index < stored.size(); index++) {
      Loss loss = findLoss(stored.get(index), written.get(index));
      if (loss != null) {
        return loss.within(String.valueOf(index));
      }
    }
    return null;
  }

  private static List<String> namesOf(JsonNode object) {
    List<String> names = new ArrayList<>();
    object.fieldNames().forEachRemaining(names::add);
    return names;
  }

  private static List<JsonNode> elementsOf(JsonNode array) {
    List<JsonNode> elements = new ArrayList<>();
    array.forEach(elements::add);
    return elements;
  }

  private static List<JsonNode> sorted(JsonNode array) {
    return elementsOf(array).stream().sorted(Comparator.comparing(JsonNode::toString)).toList();
  }
}
