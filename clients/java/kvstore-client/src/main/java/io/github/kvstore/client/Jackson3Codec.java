package io.github.kvstore.client;

import java.lang.reflect.Type;
import java.util.Objects;
import tools.jackson.databind.ObjectMapper;

/** A codec for Jackson 3. The application supplies {@code tools.jackson.core:jackson-databind}. */
public final class Jackson3Codec implements JsonCodec {
  private final ObjectMapper mapper;

  /** Creates a codec that uses the application's mapper. */
  public Jackson3Codec(ObjectMapper mapper) {
    this.mapper = Objects.requireNonNull(mapper, "mapper");
  }

  @Override
  public String encode(Object value) {
    return mapper.writeValueAsString(value);
  }

  @Override
  public Object decode(String json, Type type) {
    return mapper.readValue(json, mapper.constructType(type));
  }
}
