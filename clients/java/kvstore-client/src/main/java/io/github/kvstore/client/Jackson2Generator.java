package io.github.kvstore.client;

import com.fasterxml.jackson.core.JsonGenerator;
import com.fasterxml.jackson.core.JsonToken;
import com.fasterxml.jackson.core.type.WritableTypeId;
import com.fasterxml.jackson.core.util.JsonGeneratorDelegate;
import java.io.IOException;
import java.util.ArrayList;
import java.util.List;

/** Passes Jackson 2's output through unchanged, and reports each object to a listener. */
final class Jackson2Generator extends JsonGeneratorDelegate {
  private final ObjectListener listener;

  Jackson2Generator(JsonGenerator output, ObjectListener listener) {
    super(output, /* delegateCopyMethods= */ false);
    this.listener = listener;
  }

  @Override
  public void writeEndObject() throws IOException {
    var context = getOutputContext();
    listener.onObject(context.getCurrentValue(), context.getEntryCount(), this::owners);
    super.writeEndObject();
  }

  @Override
  public WritableTypeId writeTypeSuffix(WritableTypeId id) throws IOException {
    if (id.valueShape == JsonToken.START_OBJECT) {
      int typeIds = id.include == WritableTypeId.Inclusion.METADATA_PROPERTY ? 1 : 0;
      listener.onObject(id.forValue, getOutputContext().getEntryCount() - typeIds, List::of);
    }
    return super.writeTypeSuffix(id);
  }

  private List<Object> owners() {
    List<Object> owners = new ArrayList<>();
    for (var outer = getOutputContext().getParent(); outer != null; outer = outer.getParent()) {
      if (outer.getCurrentValue() != null) {
        owners.add(outer.getCurrentValue());
      }
    }
    return owners;
  }
}
