package io.github.kvstore.client;

import com.fasterxml.jackson.annotation.JsonProperty.Access;
import java.util.ArrayList;
import java.util.List;
import tools.jackson.core.JsonGenerator;
import tools.jackson.core.JsonToken;
import tools.jackson.core.type.WritableTypeId;
import tools.jackson.core.util.JsonGeneratorDelegate;
import tools.jackson.databind.AnnotationIntrospector;
import tools.jackson.databind.BeanDescription;
import tools.jackson.databind.SerializationConfig;
import tools.jackson.databind.SerializationContext;
import tools.jackson.databind.ValueSerializer;
import tools.jackson.databind.introspect.AnnotatedMember;
import tools.jackson.databind.introspect.BeanPropertyDefinition;
import tools.jackson.databind.ser.bean.BeanSerializerBase;
import tools.jackson.databind.ser.impl.UnknownSerializer;

/** Passes Jackson 3's output through unchanged, but rejects objects with {@link HiddenState}. */
final class Jackson3LossCheck extends JsonGeneratorDelegate {
  private final SerializationContext context;

  Jackson3LossCheck(JsonGenerator output, SerializationContext context) {
    super(output, /* delegateCopyMethods= */ false);
    this.context = context;
  }

  @Override
  public JsonGenerator writeEndObject() {
    check(streamWriteContext().currentValue(), streamWriteContext().getEntryCount() == 0);
    return super.writeEndObject();
  }

  @Override
  public WritableTypeId writeTypeSuffix(WritableTypeId id) {
    if (id.valueShape == JsonToken.START_OBJECT
        && id.include == WritableTypeId.Inclusion.METADATA_PROPERTY) {
      check(id.forValue, streamWriteContext().getEntryCount() == 1); // The type id is not content.
    }

    return super.writeTypeSuffix(id);
  }

  private void check(Object value, boolean empty) {
    boolean wrapper = HiddenState.isWrapper(value);
    if (value == null || !(empty || wrapper)) {
      return;
    }

    // Any other serializer, such as that of a map or the application's own, is trusted.
    ValueSerializer<?> serializer = context.findValueSerializer(value.getClass());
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
    SerializationConfig config = context.getConfig();
    BeanDescription bean = context.introspectBeanDescription(config.constructType(type));
    AnnotationIntrospector annotations = config.getAnnotationIntrospector();

    List<AnnotatedMember> members = new ArrayList<>();
    bean.getClassInfo().fields().forEach(members::add);
    bean.getClassInfo().memberMethods().forEach(members::add);

    return bean.findAnyGetter() != null
        || bean.findProperties().stream().anyMatch(BeanPropertyDefinition::couldSerialize)
        || members.stream()
            .anyMatch(member ->
                annotations.hasIgnoreMarker(config, member)
                    || annotations.findPropertyAccess(config, member) == Access.WRITE_ONLY);
  }
}
