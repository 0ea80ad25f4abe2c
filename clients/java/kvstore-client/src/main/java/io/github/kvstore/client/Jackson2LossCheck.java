package io.github.kvstore.client;

import com.fasterxml.jackson.annotation.JsonProperty.Access;
import com.fasterxml.jackson.core.JsonGenerator;
import com.fasterxml.jackson.core.JsonToken;
import com.fasterxml.jackson.core.type.WritableTypeId;
import com.fasterxml.jackson.core.util.JsonGeneratorDelegate;
import com.fasterxml.jackson.databind.AnnotationIntrospector;
import com.fasterxml.jackson.databind.BeanDescription;
import com.fasterxml.jackson.databind.JsonSerializer;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.SerializationConfig;
import com.fasterxml.jackson.databind.introspect.AnnotatedMember;
import com.fasterxml.jackson.databind.introspect.BeanPropertyDefinition;
import com.fasterxml.jackson.databind.ser.impl.UnknownSerializer;
import com.fasterxml.jackson.databind.ser.std.BeanSerializerBase;
import java.io.IOException;
import java.util.ArrayList;
import java.util.List;

/** Passes Jackson 2's output through unchanged, but rejects objects with {@link HiddenState}. */
final class Jackson2LossCheck extends JsonGeneratorDelegate {
  private final ObjectMapper mapper;

  Jackson2LossCheck(JsonGenerator output, ObjectMapper mapper) {
    super(output, /* delegateCopyMethods= */ false);
    this.mapper = mapper;
  }

  @Override
  public void writeEndObject() throws IOException {
    check(getOutputContext().getCurrentValue(), getOutputContext().getEntryCount() == 0);
    super.writeEndObject();
  }

  @Override
  public WritableTypeId writeTypeSuffix(WritableTypeId id) throws IOException {
    if (id.valueShape == JsonToken.START_OBJECT
        && id.include == WritableTypeId.Inclusion.METADATA_PROPERTY) {
      check(id.forValue, getOutputContext().getEntryCount() == 1); // The type id is not content.
    }

    return super.writeTypeSuffix(id);
  }

  private void check(Object value, boolean empty) throws IOException {
    boolean wrapper = HiddenState.isWrapper(value);
    if (value == null || !(empty || wrapper)) {
      return;
    }

    // Any other serializer, such as that of a map or the application's own, is trusted.
    JsonSerializer<?> serializer =
        mapper.getSerializerProviderInstance().findValueSerializer(value.getClass());
    if (!(serializer instanceof BeanSerializerBase || serializer instanceof UnknownSerializer)) {
      return;
    }

    if (wrapper) {
      throw HiddenState.wrapperError(value);
    }
    if (!serializer.properties().hasNext() && !omitsOnPurpose(value.getClass())) {
      HiddenState.requireNone(value);
    }
  }

  /** Returns whether annotations or mix-ins explain why a class has no properties. */
  private boolean omitsOnPurpose(Class<?> type) {
    SerializationConfig config = mapper.getSerializationConfig();
    BeanDescription bean = config.introspect(config.constructType(type));
    AnnotationIntrospector annotations = config.getAnnotationIntrospector();

    List<AnnotatedMember> members = new ArrayList<>();
    bean.getClassInfo().fields().forEach(members::add);
    bean.getClassInfo().memberMethods().forEach(members::add);

    return bean.findAnyGetter() != null
        || bean.findProperties().stream().anyMatch(BeanPropertyDefinition::couldSerialize)
        || members.stream()
            .anyMatch(member ->
                annotations.hasIgnoreMarker(member)
                    || annotations.findPropertyAccess(member) == Access.WRITE_ONLY);
  }
}
