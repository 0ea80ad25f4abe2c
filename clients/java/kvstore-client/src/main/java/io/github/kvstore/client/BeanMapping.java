package io.github.kvstore.client;

import com.fasterxml.jackson.annotation.JacksonInject;
import com.fasterxml.jackson.annotation.JsonAnyGetter;
import com.fasterxml.jackson.annotation.JsonAnySetter;
import com.fasterxml.jackson.annotation.JsonAutoDetect;
import com.fasterxml.jackson.annotation.JsonBackReference;
import com.fasterxml.jackson.annotation.JsonFilter;
import com.fasterxml.jackson.annotation.JsonFormat;
import com.fasterxml.jackson.annotation.JsonIdentityReference;
import com.fasterxml.jackson.annotation.JsonIgnoreProperties;
import com.fasterxml.jackson.annotation.JsonIgnoreType;
import com.fasterxml.jackson.annotation.JsonIncludeProperties;
import com.fasterxml.jackson.annotation.JsonProperty;
import com.fasterxml.jackson.annotation.JsonProperty.Access;
import com.fasterxml.jackson.annotation.JsonRawValue;
import com.fasterxml.jackson.annotation.JsonTypeInfo;
import com.fasterxml.jackson.annotation.JsonUnwrapped;
import com.fasterxml.jackson.annotation.JsonView;
import java.lang.annotation.Annotation;
import java.lang.reflect.Field;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import java.util.stream.Stream;

/** How Jackson maps a class to members. Each Jackson version fills it in from its introspection. */
final class BeanMapping {
  /** The annotations of a class or a member, including those of mix-ins. */
  interface Annotations {
    Annotation get(Class<? extends Annotation> type);
  }

  /** With these, the application has decided what a member keeps. */
  private static final List<Class<? extends Annotation>> EXPLICIT_MEMBER =
      List.of(
          JacksonInject.class,
          JsonBackReference.class,
          JsonFormat.class,
          JsonIdentityReference.class,
          JsonRawValue.class,
          JsonView.class);

  /** With these, the application has decided which fields a class keeps. */
  private static final List<Class<? extends Annotation>> EXPLICIT_CLASS =
      List.of(JsonAutoDetect.class, JsonFilter.class, JsonIncludeProperties.class);

  /** With these, an object may have members that are not properties of its class. */
  private static final List<Class<? extends Annotation>> OPEN_NAMES =
      List.of(JsonAnyGetter.class, JsonAnySetter.class, JsonRawValue.class, JsonUnwrapped.class);

  private final Set<String> written;
  private final boolean ignoresCase;
  private final Map<String, String> writtenNames = new HashMap<>(); // by field
  private final Set<String> roundTripFields = new HashSet<>();
  private final Set<String> exemptFields = new HashSet<>();
  private final Map<String, String> spellings = new HashMap<>();
  private final Set<String> allNames = new HashSet<>(); // with aliases, in lower case
  private boolean selectsFields;
  private boolean hasOpenNames;

  /** Takes the names of the members that the class's serializer writes. */
  BeanMapping(Set<String> written, Annotations annotations, boolean mapperIgnoresCase) {
    this.written = written;
    this.ignoresCase =
        mapperIgnoresCase
            || (annotations.get(JsonFormat.class) instanceof JsonFormat format
                && List.of(format.with())
                    .contains(JsonFormat.Feature.ACCEPT_CASE_INSENSITIVE_PROPERTIES));
    this.selectsFields = EXPLICIT_CLASS.stream().anyMatch(type -> annotations.get(type) != null);
    this.hasOpenNames =
        annotations.get(JsonTypeInfo.class) instanceof JsonTypeInfo info
            && info.use() == JsonTypeInfo.Id.DEDUCTION;
    written.forEach(this::addName);
    if (annotations.get(JsonIgnoreProperties.class) instanceof JsonIgnoreProperties ignored) {
      Stream.of(ignored.value()).forEach(this::exempt);
    }
  }

  /** Adds a field or a method. It is explicit if it is ignored or has its own serializer. */
  void addMember(String javaName, Annotations annotations, boolean explicit) {
    hasOpenNames |= OPEN_NAMES.stream().anyMatch(type -> annotations.get(type) != null);
    selectsFields |= annotations.get(JsonAnyGetter.class) != null;
    if (explicit
        || EXPLICIT_MEMBER.stream().anyMatch(type -> annotations.get(type) != null)
        || (annotations.get(JsonProperty.class) instanceof JsonProperty property
            && (property.access() == Access.READ_ONLY || property.access() == Access.WRITE_ONLY))) {
      exempt(javaName);
      exempt(javaName.replaceFirst("^(get|is|set)(?=\\p{Lu})", ""));
    }
  }

  /** Adds a property that has a getter or a visible field. */
  void addOutput(String field, String name) {
    if (written.contains(name) && !exemptFields.contains(normalize(name))) {
      writtenNames.put(field, name);
    } else {
      exempt(field); // Only an annotation or the mapper's configuration removes a property.
    }
  }

  /** Adds a property that reads can set. Call it after {@link #addOutput}. */
  void addInput(String field, String name, List<String> aliases) {
    addName(name);
    aliases.forEach(this::addName);
    if (name.equals(writtenNames.get(field))) {
      roundTripFields.add(field);
    }
    if (written.contains(name)) {
      spellings.put(fold(name), name);
      aliases.forEach(alias -> spellings.putIfAbsent(fold(alias), name));
    }
  }

  private void addName(String name) {
    allNames.add(name.toLowerCase(Locale.ROOT));
  }

  /** Returns whether the class certainly neither reads nor writes a member of this name. */
  boolean ignores(String name) {
    return !hasOpenNames && !allNames.contains(name.toLowerCase(Locale.ROOT));
  }

  Set<String> written() {
    return written;
  }

  /** Returns whether the class could have written this object, which may have a type id. */
  boolean describes(JsonPart object) {
    return object.children().stream().filter(it -> !written.contains(it.name())).count() <= 1;
  }

  /** Returns the name under which a stored member is written, or null if the class lacks it. */
  String writtenName(String storedName) {
    return spellings.get(fold(storedName));
  }

  /** Returns whether the field is written and read under one name. */
  boolean roundTrips(Field field) {
    return roundTripFields.contains(field.getName());
  }

  /** Returns whether the application has excluded the field, or has chosen its format. */
  boolean isExempt(Field field) {
    return exemptFields.contains(normalize(field.getName()))
        || field.getType().isAnnotationPresent(JsonIgnoreType.class)
        || (selectsFields && !writtenNames.containsKey(field.getName()));
  }

  private void exempt(String javaName) {
    exemptFields.add(normalize(javaName));
  }

  /** Gives the field {@code _url} and the accessor suffix {@code URL} the same name. */
  private static String normalize(String javaName) {
    return javaName.replace("_", "").toLowerCase(Locale.ROOT);
  }

  private String fold(String name) {
    return ignoresCase ? name.toLowerCase(Locale.ROOT) : name;
  }
}
