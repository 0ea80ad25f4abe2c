package io.github.kvstore.client;

import com.fasterxml.jackson.core.JsonGenerator;
import com.fasterxml.jackson.core.json.JsonWriteFeature;
import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.SerializationFeature;
import com.fasterxml.jackson.databind.json.JsonMapper;
import com.fasterxml.jackson.datatype.jdk8.Jdk8Module;
import com.fasterxml.jackson.datatype.jsr310.JavaTimeModule;
import java.io.IOException;
import java.io.StringWriter;
import java.lang.reflect.Type;
import java.util.Objects;

/** The default codec, which uses Jackson 2. */
public final class Jackson2Codec implements JsonCodec {
  private final ObjectMapper mapper;

  /**
   * Creates a codec that supports {@code Optional}, writes {@code java.time} values in ISO 8601,
   * and ignores unknown properties, so that an application can read documents from its next
   * version.
   */
  public Jackson2Codec() {
    this(
        JsonMapper.builder()
            .addModules(new Jdk8Module(), new JavaTimeModule())
            .disable(SerializationFeature.WRITE_DATES_AS_TIMESTAMPS)
            .disable(SerializationFeature.WRITE_DURATIONS_AS_TIMESTAMPS)
            .disable(DeserializationFeature.FAIL_ON_UNKNOWN_PROPERTIES)
            // The server then rejects NaN, which would otherwise be stored as a string.
            .disable(JsonWriteFeature.WRITE_NAN_AS_STRINGS)
            .build());
  }

  /** Creates a codec that uses the application's mapper. */
  public Jackson2Codec(ObjectMapper mapper) {
    this.mapper = Objects.requireNonNull(mapper, "mapper");
  }

  @Override
  public String encode(Object value) throws IOException {
    var text = new StringWriter();
    try (JsonGenerator output = mapper.createGenerator(text)) {
      mapper.writeValue(new Jackson2LossCheck(output, mapper), value);
    }

    return text.toString();
  }

  @Override
  public Object decode(String json, Type type) throws IOException {
    return mapper.readValue(json, mapper.constructType(type));
  }
}
