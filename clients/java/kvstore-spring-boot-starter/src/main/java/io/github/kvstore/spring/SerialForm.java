package io.github.kvstore.spring;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.ObjectOutputStream;
import java.io.UncheckedIOException;
import java.util.ArrayList;
import java.util.List;

/**
 * The top level of an object's serialized form, which exposes state that reflection cannot reach.
 */
final class SerialForm {
  private final ByteArrayOutputStream bytes = new ByteArrayOutputStream();
  private final List<Object> objects = new ArrayList<>();

  private SerialForm() {}

  /** Returns the objects that the value refers to, followed by the bytes of its primitive data. */
  static List<Object> parts(Object value) {
    var form = new SerialForm();
    try (var out = form.new Probe()) {
      out.writeObject(value);
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }

    form.objects.add(form.bytes.toByteArray());
    return form.objects;
  }

  private final class Probe extends ObjectOutputStream {
    private boolean started;

    Probe() throws IOException {
      super(bytes);
      enableReplaceObject(true);
    }

    @Override
    protected Object replaceObject(Object object) {
      if (!started) {
        started = true;
        return object;
      }

      objects.add(object);
      return null;
    }
  }
}
