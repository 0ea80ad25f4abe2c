package io.github.kvstore.client;

import com.fasterxml.jackson.core.JsonGenerator;
import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.core.io.SegmentedStringWriter;
import com.fasterxml.jackson.core.json.JsonWriteFeature;
import com.fasterxml.jackson.core.util.BufferRecycler;
import com.fasterxml.jackson.databind.AnnotationIntrospector;
import com.fasterxml.jackson.databind.BeanDescription;
import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.JsonMappingException;
import com.fasterxml.jackson.databind.JsonSerializer;
import com.fasterxml.jackson.databind.MapperFeature;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.PropertyName;
import com.fasterxml.jackson.databind.SerializationConfig;
import com.fasterxml.jackson.databind.SerializationFeature;
import com.fasterxml.jackson.databind.introspect.AnnotatedMember;
import com.fasterxml.jackson.databind.introspect.BeanPropertyDefinition;
import com.fasterxml.jackson.databind.json.JsonMapper;
import com.fasterxml.jackson.databind.ser.impl.UnknownSerializer;
import com.fasterxml.jackson.databind.ser.std.BeanSerializerBase;
import com.fasterxml.jackson.datatype.jdk8.Jdk8Module;
import com.fasterxml.jackson.datatype.jsr310.JavaTimeModule;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.reflect.Type;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.function.Supplier;

/** The default codec, which uses Jackson 2. */
public final class Jackson2Codec extends JacksonCodec {
  private final Supplier<ObjectMapper> truncating;
  private final Supplier<ObjectMapper> exact;

  /** Creates a codec that supports {@code Optional}, and writes times as RFC 3339 strings. */
  public Jackson2Codec() {
    this(
        JsonMapper.builder()
            .addModules(new Jdk8Module(), new JavaTimeModule())
            .disable(SerializationFeature.WRITE_DATES_AS_TIMESTAMPS)
            .disable(SerializationFeature.WRITE_DURATIONS_AS_TIMESTAMPS)
            // The server then rejects NaN, which would otherwise be stored as a string.
            .disable(JsonWriteFeature.WRITE_NAN_AS_STRINGS)
            .build());
  }

  /**
   * Creates a codec that copies the application's mapper on first use. The copy accepts unknown
   * properties and keeps numbers exact. It writes RFC 3339 strings for the {@code java.time} types
   * that the mapper has no format for.
   */
  public Jackson2Codec(ObjectMapper mapper) {
    Objects.requireNonNull(mapper, "mapper");
    this.truncating =
        new Lazy<>(() ->
            Jackson2Times.addMissing(copyOf(mapper))
                .disable(DeserializationFeature.FAIL_ON_UNKNOWN_PROPERTIES));
    this.exact =
        new Lazy<>(
            () -> copyOf(truncating.get()).disable(DeserializationFeature.ACCEPT_FLOAT_AS_INT));
  }

  private static ObjectMapper copyOf(ObjectMapper mapper) {
    try {
      return mapper.copy();
    } catch (IllegalStateException e) {
      return new ObjectMapper(mapper) {}; // The application's subclass does not override copy().
    }
  }

  @Override
  public String encode(Object value) throws IOException {
    return write(value, new WriteCheck(this));
  }

  @Override
  public Object decode(String json, Type type) throws IOException {
    return readExactly(json, type);
  }

  @Override
  String write(Object value, ObjectListener listener) throws IOException {
    ObjectMapper mapper = exact.get();
    var text = new SegmentedStringWriter(new BufferRecycler());
    try (JsonGenerator output = mapper.createGenerator(text)) {
      mapper.writeValue(new Jackson2Generator(output, listener), value);
    }
    return text.getAndClear();
  }

  @Override
  Object read(String json, Type type, boolean truncate) throws IOException {
    ObjectMapper mapper = (truncate ? truncating : exact).get();
    try (JsonParser input = mapper.createParser(json)) {
      return mapper.readValue(new Jackson2ExactParser(input), mapper.constructType(type));
    }
  }

  @Override
  BeanMapping introspect(Class<?> type) {
    ObjectMapper mapper = exact.get();
    JsonSerializer<?> serializer;
    try {
      serializer = mapper.getSerializerProviderInstance().findValueSerializer(type);
    } catch (JsonMappingException e) {
      throw new UncheckedIOException(e);
    }
    if (!(serializer instanceof BeanSerializerBase || serializer instanceof UnknownSerializer)) {
      return null;
    }

    Set<String> written = new HashSet<>();
    serializer.properties().forEachRemaining(property -> written.add(property.getName()));
    SerializationConfig config = mapper.getSerializationConfig();
    BeanDescription bean = config.introspect(config.constructType(type));
    var mapping =
        new BeanMapping(
            written,
            bean.getClassInfo()::getAnnotation,
            config.isEnabled(MapperFeature.ACCEPT_CASE_INSENSITIVE_PROPERTIES));

    AnnotationIntrospector annotations = config.getAnnotationIntrospector();
    List<AnnotatedMember> members = new ArrayList<>();
    bean.getClassInfo().fields().forEach(members::add);
    bean.getClassInfo().memberMethods().forEach(members::add);
    for (AnnotatedMember member : members) {
      mapping.addMember(
          member.getName(),
          member::getAnnotation,
          annotations.hasIgnoreMarker(member)
              || annotations.findSerializer(member) != null
              || annotations.findSerializationConverter(member) != null);
    }

    bean.findProperties().stream()
        .filter(BeanPropertyDefinition::couldSerialize)
        .forEach(property -> mapping.addOutput(property.getInternalName(), property.getName()));
    for (BeanPropertyDefinition input : inputsOf(type)) {
      List<PropertyName> aliases = annotations.findPropertyAliases(input.getMutator());
      mapping.addInput(
          input.getInternalName(),
          input.getName(),
          aliases == null ? List.of() : aliases.stream().map(PropertyName::getSimpleName).toList());
    }
    return mapping;
  }

  private List<BeanPropertyDefinition> inputsOf(Class<?> type) {
    var config = exact.get().getDeserializationConfig();
    try {
      return config.introspect(config.constructType(type)).findProperties().stream()
          .filter(property -> property.getMutator() != null)
          .toList();
    } catch (RuntimeException e) {
      return List.of(); // A class that is only for writing may have conflicting setters.
    }
  }
}
