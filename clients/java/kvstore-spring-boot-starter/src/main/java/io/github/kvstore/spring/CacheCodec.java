package io.github.kvstore.spring;

import com.fasterxml.jackson.core.JsonFactory;
import com.fasterxml.jackson.core.JsonGenerator;
import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.core.JsonToken;
import io.github.kvstore.client.JsonCodec;
import java.io.IOException;
import java.io.StringWriter;
import java.io.UncheckedIOException;
import java.lang.reflect.Type;
import java.util.ArrayList;
import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.SortedMap;
import java.util.SortedSet;
import java.util.TreeMap;
import java.util.TreeSet;
import org.springframework.util.Assert;

/**
 * Encodes cached values as JSON with their types, because Spring's cache API does not pass the
 * expected type to a read.
 *
 * <p>An object is {@code ["shop.Product", {...}]}, where the application's mapper handles the
 * second element. A collection is its kind followed by encoded elements, such as {@code ["list",
 * [...], null]}. In a map, keys and values alternate, so keys keep their types too.
 */
final class CacheCodec {
  private static final JsonFactory JSON = new JsonFactory();

  private final JsonCodec codec;
  private final ValueTypes types;

  CacheCodec(JsonCodec codec, ValueTypes types) {
    this.codec = codec;
    this.types = types;
  }

  String encode(Object value) {
    var text = new StringWriter();
    try (JsonGenerator out = JSON.createGenerator(text)) {
      write(out, value, 0);
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
    return text.toString();
  }

  Object decode(String text) throws IOException, ClassNotFoundException {
    try (JsonParser in = JSON.createParser(text.toCharArray())) {
      in.nextToken();
      return read(in, text, 0);
    }
  }

  private void write(JsonGenerator out, Object value, int depth) throws IOException {
    ValueTypes.checkDepth(depth);
    if (value == null) {
      out.writeNull();
      return;
    }
    out.writeStartArray();
    if (value instanceof Map<?, ?> map && types.isPlain(map)) {
      out.writeString(
          map instanceof SortedMap<?, ?> sorted && sorted.comparator() == null
              ? "sorted-map"
              : "map");
      for (Map.Entry<?, ?> entry : map.entrySet()) {
        write(out, entry.getKey(), depth + 1);
        write(out, entry.getValue(), depth + 1);
      }
    } else if (value instanceof Collection<?> collection && types.isPlain(collection)) {
      out.writeString(kind(collection));
      for (Object element : collection) {
        write(out, element, depth + 1);
      }
    } else {
      out.writeString(types.nameOf(value));
      out.writeRawValue(codec.encode(value));
    }
    out.writeEndArray();
  }

  private static String kind(Collection<?> collection) {
    if (collection instanceof SortedSet<?> sorted && sorted.comparator() == null) {
      return "sorted-set";
    }
    return collection instanceof Set ? "set" : "list";
  }

  private Object read(JsonParser in, String text, int depth)
      throws IOException, ClassNotFoundException {
    ValueTypes.checkDepth(depth);
    if (in.hasToken(JsonToken.VALUE_NULL)) {
      return null;
    }
    Assert.isTrue(
        in.hasToken(JsonToken.START_ARRAY) && in.nextToken() == JsonToken.VALUE_STRING,
        "expected an array that starts with a type");
    return switch (in.getText()) {
      case "list" -> readElements(in, text, depth);
      case "set" -> new LinkedHashSet<>(readElements(in, text, depth));
      case "sorted-set" -> new TreeSet<>(readElements(in, text, depth));
      case "map" -> toMap(readElements(in, text, depth));
      case "sorted-map" -> new TreeMap<>(toMap(readElements(in, text, depth)));
      default -> readObject(in, text, types.resolve(in.getText()));
    };
  }

  private List<Object> readElements(JsonParser in, String text, int depth)
      throws IOException, ClassNotFoundException {
    List<Object> elements = new ArrayList<>();
    while (in.nextToken() != JsonToken.END_ARRAY) {
      elements.add(read(in, text, depth + 1));
    }
    return elements;
  }

  /** Passes the original text to the mapper, because parsing and printing could alter numbers. */
  private Object readObject(JsonParser in, String text, Type type) throws IOException {
    in.nextToken();
    int start = (int) in.currentTokenLocation().getCharOffset();
    in.skipChildren();
    Assert.isTrue(in.nextToken() == JsonToken.END_ARRAY, "expected one value after the type");
    return codec.decode(
        text.substring(start, (int) in.currentTokenLocation().getCharOffset()), type);
  }

  private static Map<Object, Object> toMap(List<Object> elements) {
    Assert.isTrue(elements.size() % 2 == 0, "a map has a key without a value");
    Map<Object, Object> map = new LinkedHashMap<>();
    for (int i = 0; i < elements.size(); i += 2) {
      map.put(elements.get(i), elements.get(i + 1));
    }
    return map;
  }
}
