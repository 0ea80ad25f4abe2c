package io.github.kvstore.client;

import java.io.StringWriter;
import java.lang.reflect.Type;
import java.util.Objects;
import tools.jackson.core.JsonGenerator;
import tools.jackson.databind.ObjectMapper;
import tools.jackson.databind.ser.SerializationContextExt;

/** A codec for Jackson 3. The application supplies {@code tools.jackson.core:jackson-databind}. */
public final class Jackson3Codec implements JsonCodec {
  private final ObjectMapper mapper;

  /** Creates a codec that uses the application's mapper. */
  public Jackson3Codec(ObjectMapper mapper) {
    this.mapper = Objects.requireNonNull(mapper, "mapper");
  }

  @Override
  public String encode(Object value) {
    var text = new StringWriter();
    try (JsonGenerator output = mapper.createGenerator(text)) {
      var context = (SerializationContextExt) output.objectWriteContext();
      var checked = new Jackson3LossCheck(output, context);

      if (value instanceof AutoCloseable) {
        mapper.writeValue(checked, value); // Only the mapper applies CLOSE_CLOSEABLE.
      } else {
        // Custom serializers write through the generator's context, which must know the object ids.
        context.serializeValue(checked, value);
      }
    }

    return text.toString();
  }

  @Override
  public Object decode(String json, Type type) {
    return mapper.readValue(json, mapper.constructType(type));
  }
}
