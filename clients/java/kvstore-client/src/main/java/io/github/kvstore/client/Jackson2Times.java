package io.github.kvstore.client;

import com.fasterxml.jackson.annotation.JsonFormat;
import com.fasterxml.jackson.databind.JsonMappingException;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.deser.BasicDeserializerFactory;
import com.fasterxml.jackson.databind.deser.Deserializers;
import com.fasterxml.jackson.databind.module.SimpleModule;
import com.fasterxml.jackson.databind.ser.BasicSerializerFactory;
import com.fasterxml.jackson.databind.ser.Serializers;
import com.fasterxml.jackson.databind.ser.impl.UnsupportedTypeSerializer;
import com.fasterxml.jackson.datatype.jsr310.JavaTimeModule;
import java.time.Duration;
import java.time.Instant;
import java.time.LocalDate;
import java.time.LocalDateTime;
import java.time.LocalTime;
import java.time.OffsetDateTime;
import java.time.OffsetTime;
import java.time.YearMonth;
import java.time.ZonedDateTime;
import java.util.ArrayList;
import java.util.List;

/**
 * Adds string formats for the {@code java.time} types that a Jackson 2 mapper cannot write. A
 * format that the mapper has stays, even a numeric one, because stored documents have that format
 * and a filter compares a number only with a number.
 */
final class Jackson2Times {
  /** The types that the time module would write as numbers or arrays. */
  private static final List<Class<?>> TYPES =
      List.of(
          Instant.class,
          OffsetDateTime.class,
          ZonedDateTime.class,
          LocalDateTime.class,
          LocalDate.class,
          LocalTime.class,
          OffsetTime.class,
          YearMonth.class,
          Duration.class);

  private Jackson2Times() {}

  /** Changes a mapper that has not been used yet, and returns it. */
  static ObjectMapper addMissing(ObjectMapper mapper) {
    List<Class<?>> missing = TYPES.stream().filter(type -> !canWrite(mapper, type)).toList();
    for (Class<?> type : missing) {
      var override = mapper.configOverride(type);
      if (override.getFormat() == null) {
        override.setFormat(JsonFormat.Value.forShape(JsonFormat.Shape.STRING));
      }
    }
    return missing.isEmpty()
        ? mapper
        : mapper.registerModules(new JavaTimeModule(), new ExistingFormats(mapper));
  }

  private static boolean canWrite(ObjectMapper mapper, Class<?> type) {
    try {
      var provider = mapper.getSerializerProviderInstance();
      return !(mapper.getSerializerFactory().createSerializer(provider, mapper.constructType(type))
          instanceof UnsupportedTypeSerializer);
    } catch (JsonMappingException e) {
      return false;
    }
  }

  /** Registers a mapper's own serializers again, because the last module takes precedence. */
  private static final class ExistingFormats extends SimpleModule {
    private static final long serialVersionUID = 1L;

    private final transient List<Serializers> serializers = new ArrayList<>();
    private final transient List<Deserializers> deserializers = new ArrayList<>();

    ExistingFormats(ObjectMapper mapper) {
      if (mapper.getSerializerFactory() instanceof BasicSerializerFactory factory) {
        factory.getFactoryConfig().serializers().forEach(serializers::addFirst);
      }
      if (mapper.getDeserializationContext().getFactory()
          instanceof BasicDeserializerFactory factory) {
        factory.getFactoryConfig().deserializers().forEach(deserializers::addFirst);
      }
    }

    @Override
    public void setupModule(SetupContext context) {
      serializers.forEach(context::addSerializers);
      deserializers.forEach(context::addDeserializers);
    }
  }
}
