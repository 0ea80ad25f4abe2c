package io.github.kvstore.client;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.io.Writer;
import java.lang.reflect.Type;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import tools.jackson.core.JsonGenerator;
import tools.jackson.core.JsonParser;
import tools.jackson.core.io.SegmentedStringWriter;
import tools.jackson.core.util.BufferRecycler;
import tools.jackson.databind.AnnotationIntrospector;
import tools.jackson.databind.BeanDescription;
import tools.jackson.databind.DeserializationContext;
import tools.jackson.databind.DeserializationFeature;
import tools.jackson.databind.MapperFeature;
import tools.jackson.databind.ObjectMapper;
import tools.jackson.databind.ObjectReader;
import tools.jackson.databind.PropertyName;
import tools.jackson.databind.SerializationConfig;
import tools.jackson.databind.SerializationContext;
import tools.jackson.databind.ValueSerializer;
import tools.jackson.databind.introspect.AnnotatedMember;
import tools.jackson.databind.introspect.BeanPropertyDefinition;
import tools.jackson.databind.ser.SerializationContextExt;
import tools.jackson.databind.ser.bean.BeanSerializerBase;
import tools.jackson.databind.ser.impl.UnknownSerializer;

/** A codec for Jackson 3. The application supplies {@code tools.jackson.core:jackson-databind}. */
public final class Jackson3Codec extends JacksonCodec {
  private final ObjectMapper mapper;
  private final ObjectReader truncating;
  private final ObjectReader exact;

  /**
   * Creates a codec that uses the application's mapper, except that reads accept unknown properties
   * and keep numbers exact.
   */
  public Jackson3Codec(ObjectMapper mapper) {
    this.mapper = Objects.requireNonNull(mapper, "mapper");
    this.truncating = mapper.reader().without(DeserializationFeature.FAIL_ON_UNKNOWN_PROPERTIES);
    this.exact = truncating.without(DeserializationFeature.ACCEPT_FLOAT_AS_INT);
  }

  @Override
  public String encode(Object value) {
    return write(value, new WriteCheck(this));
  }

  @Override
  public Object decode(String json, Type type) {
    try {
      return readExactly(json, type);
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  @Override
  String write(Object value, ObjectListener listener) {
    var text = new SegmentedStringWriter(new BufferRecycler());
    try (JsonGenerator output = mapper.createGenerator(text)) {
      var context = (SerializationContextExt) output.objectWriteContext();
      var observed = new Jackson3Generator(output, listener);

      if (value instanceof AutoCloseable) {
        mapper.writeValue(observed, value); // Only the mapper applies CLOSE_CLOSEABLE.
      } else {
        // Custom serializers write through the generator's context, which must know the object ids.
        context.serializeValue(observed, value);
      }
    }
    return text.getAndClear();
  }

  @Override
  Object read(String json, Type type, boolean truncate) {
    ObjectReader reader = (truncate ? truncating : exact).forType(mapper.constructType(type));
    try (JsonParser input = reader.createParser(json)) {
      return reader.readValue(new Jackson3ExactParser(input));
    }
  }

  @Override
  BeanMapping introspect(Class<?> type) {
    try (JsonGenerator unused = mapper.createGenerator(Writer.nullWriter())) {
      return introspect(type, (SerializationContext) unused.objectWriteContext());
    }
  }

  private BeanMapping introspect(Class<?> type, SerializationContext context) {
    ValueSerializer<?> serializer = context.findValueSerializer(type);
    if (!(serializer instanceof BeanSerializerBase || serializer instanceof UnknownSerializer)) {
      return null;
    }

    Set<String> written = new HashSet<>();
    serializer.properties().forEachRemaining(property -> written.add(property.getName()));
    SerializationConfig config = context.getConfig();
    BeanDescription bean = context.introspectBeanDescription(config.constructType(type));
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
          annotations.hasIgnoreMarker(config, member)
              || annotations.findSerializer(config, member) != null
              || annotations.findSerializationConverter(config, member) != null);
    }

    bean.findProperties().stream()
        .filter(BeanPropertyDefinition::couldSerialize)
        .forEach(property -> mapping.addOutput(property.getInternalName(), property.getName()));
    for (BeanPropertyDefinition input : inputsOf(type)) {
      List<PropertyName> aliases = annotations.findPropertyAliases(config, input.getMutator());
      mapping.addInput(
          input.getInternalName(),
          input.getName(),
          aliases == null ? List.of() : aliases.stream().map(PropertyName::getSimpleName).toList());
    }
    return mapping;
  }

  private List<BeanPropertyDefinition> inputsOf(Class<?> type) {
    try (JsonParser unused = mapper.createParser("")) {
      var context = (DeserializationContext) unused.objectReadContext();
      return context.introspectBeanDescription(mapper.constructType(type)).findProperties().stream()
          .filter(property -> property.getMutator() != null)
          .toList();
    } catch (RuntimeException e) {
      return List.of(); // A class that is only for writing may have conflicting setters.
    }
  }
}
