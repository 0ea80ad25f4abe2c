package io.github.kvstore.client;

import java.io.IOException;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;

/** Encodes values, and collects the classes of their objects if the codec uses Jackson. */
final class EncodedClasses {
  private final JsonCodec codec;
  private final Set<Class<?>> classes = new HashSet<>(); // has null for an object of no class
  private final Map<String, Boolean> ignoredNames = new HashMap<>();

  EncodedClasses(JsonCodec codec) {
    this.codec = codec;
  }

  /** Encodes a value. Only a value that will be stored needs the {@link WriteCheck}. */
  String encode(Object value, boolean check) throws IOException {
    if (!(codec instanceof JacksonCodec jackson)) {
      return codec.encode(value);
    }

    ObjectListener next = check ? new WriteCheck(jackson) : ObjectListener.NONE;
    return jackson.write(
        value,
        (object, members, owners) -> {
          classes.add(object == null ? null : object.getClass());
          next.onObject(object, members, owners);
        });
  }

  List<BeanMapping> mappings() {
    return classes.stream().map(this::mappingOf).filter(Objects::nonNull).toList();
  }

  /** Returns whether it is certain that no encoded object can have a member of this name. */
  boolean allIgnore(String name) {
    return ignoredNames.computeIfAbsent(
        name,
        _ ->
            !classes.isEmpty()
                && classes.stream()
                    .map(this::mappingOf)
                    .allMatch(it -> it != null && it.ignores(name)));
  }

  private BeanMapping mappingOf(Class<?> type) {
    BeanRisks risks = type == null ? null : ((JacksonCodec) codec).risksOf(type);
    return risks == null ? null : risks.mapping;
  }
}
