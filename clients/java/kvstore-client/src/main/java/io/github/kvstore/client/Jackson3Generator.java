package io.github.kvstore.client;

import java.util.ArrayList;
import java.util.List;
import tools.jackson.core.JsonGenerator;
import tools.jackson.core.JsonToken;
import tools.jackson.core.type.WritableTypeId;
import tools.jackson.core.util.JsonGeneratorDelegate;

/** Passes Jackson 3's output through unchanged, and reports each object to a listener. */
final class Jackson3Generator extends JsonGeneratorDelegate {
  private final ObjectListener listener;

  Jackson3Generator(JsonGenerator output, ObjectListener listener) {
    super(output, /* delegateCopyMethods= */ false);
    this.listener = listener;
  }

  @Override
  public JsonGenerator writeEndObject() {
    var context = streamWriteContext();
    listener.onObject(context.currentValue(), context.getEntryCount(), this::owners);
    return super.writeEndObject();
  }

  @Override
  public WritableTypeId writeTypeSuffix(WritableTypeId id) {
    if (id.valueShape == JsonToken.START_OBJECT) {
      int typeIds = id.include == WritableTypeId.Inclusion.METADATA_PROPERTY ? 1 : 0;
      listener.onObject(id.forValue, streamWriteContext().getEntryCount() - typeIds, List::of);
    }
    return super.writeTypeSuffix(id);
  }

  private List<Object> owners() {
    List<Object> owners = new ArrayList<>();
    for (var outer = streamWriteContext().getParent(); outer != null; outer = outer.getParent()) {
      if (outer.currentValue() != null) {
        owners.add(outer.currentValue());
      }
    }
    return owners;
  }
}
