package io.github.kvstore.conformance;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import com.fasterxml.jackson.databind.node.TextNode;
import io.github.kvstore.client.KvException;
import java.util.HashMap;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.Function;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** One run of a case: expands the placeholders of each step, and checks the step's expectations. */
final class CaseRun {
  static final ObjectMapper JSON = new ObjectMapper();
  private static final Pattern REPEAT = Pattern.compile("(?s)\\$REPEAT\\((.*),(\\d+)\\)");
  private static final Pattern ENTRIES = Pattern.compile("(?s)\\$ENTRIES\\(([^,]*),(\\d+),(.*)\\)");

  private final String prefix = "j%016x".formatted(ThreadLocalRandom.current().nextLong());
  private final Map<String, JsonNode> saved = new HashMap<>();
  private final Function<Fields, Map<String, ?>> perform;

  CaseRun(Function<Fields, Map<String, ?>> perform) {
    this.perform = perform;
  }

  void run(JsonNode steps) {
    for (int i = 0; i < steps.size(); i++) {
      try {
        step((ObjectNode) expand(steps.get(i)));
      } catch (AssertionError | RuntimeException e) {
        throw new AssertionError("step %d, %.300s: %s".formatted(i + 1, steps.get(i), e), e);
      }
    }
  }

  private void step(ObjectNode step) {
    JsonNode expected = step.remove("expect");
    JsonNode error = step.remove("error");
    JsonNode result;
    try {
      result = JSON.valueToTree(Fields.read(step, perform));
    } catch (KvException e) {
      if (error != null && isExpected(e, error)) {
        return;
      }
      throw e;
    }
    check(error == null, "error", error, result);
    if (expected != null) {
      compare("result", expected, result);
    }
  }

  private static boolean isExpected(KvException actual, JsonNode expected) {
    for (JsonNode name : expected.path("has_metadata")) {
      if (actual.metadata().getOrDefault(name.textValue(), "").isEmpty()) {
        return false;
      }
    }
    return actual.code().name().equals(expected.path("code").textValue())
        && actual.reason().equals(expected.path("reason").textValue());
  }

  private JsonNode expand(JsonNode node) {
    if (node.has("saved")) {
      return saved(node.get("saved"));
    }
    if (node.isObject()) {
      ObjectNode object = JSON.createObjectNode();
      for (var field : node.properties()) {
        object.set(expand(field.getKey()).textValue(), expand(field.getValue()));
      }
      return object;
    }
    if (node.isArray()) {
      ArrayNode array = JSON.createArrayNode();
      node.forEach(element -> array.add(expand(element)));
      return array;
    }
    return node.isTextual() ? expand(node.textValue()) : node;
  }

  private JsonNode expand(String template) {
    String text = template.replace("$P", prefix);
    Matcher repeat = REPEAT.matcher(text);
    if (repeat.matches()) {
      return new TextNode(repeat.group(1).repeat(Integer.parseInt(repeat.group(2))));
    }
    Matcher entries = ENTRIES.matcher(text);
    if (entries.matches()) {
      ObjectNode object = JSON.createObjectNode();
      for (int i = 0; i < Integer.parseInt(entries.group(2)); i++) {
        object.put(String.format(Locale.ROOT, "%s%06d", entries.group(1), i), entries.group(3));
      }
      return object;
    }
    return new TextNode(text);
  }

  private void compare(String path, JsonNode expected, JsonNode actual) {
    boolean absent = actual.isNull() || actual.isMissingNode();
    if (absent || expected.isNull()) {
      check(absent && expected.isNull(), path, expected, actual);
    } else if (expected.isArray()) {
      check(actual.isArray() && actual.size() == expected.size(), path, expected, actual);
      for (int i = 0; i < expected.size(); i++) {
        compare(path + "[" + i + "]", expected.get(i), actual.get(i));
      }
    } else if (expected.isObject()) {
      for (var field : expected.properties()) {
        if (actual.isObject()) {
          compare(path + "." + field.getKey(), field.getValue(), actual.path(field.getKey()));
        } else {
          check(matches(field.getKey(), field.getValue(), actual), path, expected, actual);
        }
      }
    } else {
      check(same(expected, actual), path, expected, actual);
    }
  }

  private boolean matches(String matcher, JsonNode operand, JsonNode actual) {
    return switch (matcher) {
      case "save" -> {
        saved.put(operand.textValue(), actual);
        yield true;
      }
      case "same" -> same(actual, saved(operand));
      case "not" -> !same(actual, saved(operand));
      case "above" -> order(actual, saved(operand)) > 0;
      case "min" -> order(actual, operand) >= 0;
      case "max" -> order(actual, operand) <= 0;
      default -> throw new AssertionError("unknown matcher " + matcher);
    };
  }

  private JsonNode saved(JsonNode name) {
    return Objects.requireNonNull(saved.get(name.textValue()), "no saved value " + name);
  }

  private static boolean same(JsonNode a, JsonNode b) {
    return (a.isNumber() && b.isNumber()) ? order(a, b) == 0 : a.equals(b);
  }

  private static int order(JsonNode actual, JsonNode bound) {
    check(actual.isNumber() && bound.isNumber(), "number", bound, actual);
    return actual.decimalValue().compareTo(bound.decimalValue());
  }

  private static void check(boolean holds, String path, JsonNode expected, JsonNode actual) {
    if (!holds) {
      throw new AssertionError(
          "%s: expected %.300s, found %.300s".formatted(path, expected, actual));
    }
  }
}
