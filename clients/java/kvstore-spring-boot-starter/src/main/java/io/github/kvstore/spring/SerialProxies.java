package io.github.kvstore.spring;

import java.io.IOException;
import java.io.ObjectInputStream;
import java.io.ObjectOutputStream;
import java.io.Serializable;
import java.lang.reflect.Field;
import java.util.Arrays;
import org.springframework.objenesis.Objenesis;
import org.springframework.objenesis.SpringObjenesis;
import org.springframework.util.Assert;
import org.springframework.util.ReflectionUtils;

/**
 * Serialization proxies for the objects that are not {@code Serializable}. Their parts are written
 * to the same stream, so a serializable part keeps its own contract.
 *
 * <p>The names of these classes are part of the stored format.
 */
final class SerialProxies {
  private static final Objenesis OBJENESIS = new SpringObjenesis();

  /** Stands for a field whose value follows the root object. */
  enum Marker {
    DEFERRED
  }

  /** One field of one object. */
  record Slot(Object owner, Field field) {
    Object get() {
      return ReflectionUtils.getField(field, owner);
    }

    void set(Object value) {
      ReflectionUtils.setField(field, owner, value);
    }
  }

  private SerialProxies() {}

  static boolean isProxy(Class<?> type) {
    return type.getNestHost() == SerialProxies.class;
  }

  static Serializable of(Object value) {
    Class<?> type = value.getClass();
    if (JdkValues.find(type) != null) {
      return new Constructed(value);
    }

    checkCopyable(type);
    return type.isRecord() ? new Constructed(value) : new Bean(value);
  }

  private static void checkCopyable(Class<?> type) {
    Assert.isTrue(
        !Serializable.class.isAssignableFrom(type),
        () -> type.getName() + " has become serializable");
    Assert.isTrue(
        !ObjectLayout.of(type).opaque(),
        () -> type.getName() + " is not serializable, and its state is not accessible");
  }

  /** A back reference to a bean that is still being read yields its unresolved proxy. */
  private static Object readField(ObjectInputStream in) throws IOException, ClassNotFoundException {
    Object part = in.readObject();
    return part instanceof Bean bean ? bean.value : part;
  }

  /** An object that is allocated without a constructor, and copied field by field. */
  static final class Bean implements Serializable {
    private static final long serialVersionUID = 1;

    private transient Object value;

    Bean(Object value) {
      this.value = value;
    }

    private void writeObject(ObjectOutputStream out) throws IOException {
      out.defaultWriteObject();
      out.writeObject(value.getClass());
      for (Field field : ObjectLayout.of(value.getClass()).fields()) {
        ((ValueWriter) out).writeOrDefer(new Slot(value, field));
      }
    }

    private void readObject(ObjectInputStream in) throws IOException, ClassNotFoundException {
      in.defaultReadObject();
      var type = (Class<?>) in.readObject();
      checkCopyable(type);

      value = OBJENESIS.newInstance(type);
      for (Field field : ObjectLayout.of(type).fields()) {
        var slot = new Slot(value, field);
        Object part = readField(in);
        if (part == Marker.DEFERRED) {
          ((ValueReader) in).defer(slot);
        } else {
          slot.set(part);
        }
      }
    }

    private Object readResolve() {
      return value;
    }
  }

  /** A record or one of the {@link JdkValues}, which is constructed from its parts. */
  static final class Constructed implements Serializable {
    private static final long serialVersionUID = 1;

    private transient Object value;

    Constructed(Object value) {
      this.value = value;
    }

    private void writeObject(ObjectOutputStream out) throws IOException {
      out.defaultWriteObject();
      out.writeObject(value.getClass());

      JdkValues.Adapter adapter = JdkValues.find(value.getClass());
      if (adapter == null) {
        for (Field field : ObjectLayout.of(value.getClass()).fields()) {
          ((ValueWriter) out).writeSlot(new Slot(value, field));
        }
      } else {
        out.writeObject(adapter.split().apply(value).toArray());
      }
    }

    private void readObject(ObjectInputStream in) throws IOException, ClassNotFoundException {
      in.defaultReadObject();
      var type = (Class<?>) in.readObject();

      JdkValues.Adapter adapter = JdkValues.find(type);
      value =
          adapter == null
              ? readRecord(type, in)
              : adapter.build().apply(Arrays.asList((Object[]) in.readObject()));
    }

    private Object readResolve() {
      return value;
    }

    private static Object readRecord(Class<?> type, ObjectInputStream in)
        throws IOException, ClassNotFoundException {
      Assert.isTrue(type.isRecord(), () -> type.getName() + " is not a record");
      checkCopyable(type);

      Class<?>[] types =
          ObjectLayout.of(type).fields().stream().map(Field::getType).toArray(Class<?>[]::new);
      var components = new Object[types.length];
      for (int i = 0; i < components.length; i++) {
        components[i] = readField(in);
      }

      try {
        return ReflectionUtils.accessibleConstructor(type, types).newInstance(components);
      } catch (ReflectiveOperationException e) {
        throw new IOException("cannot construct " + type.getName(), e);
      }
    }
  }
}
