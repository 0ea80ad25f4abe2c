package io.github.kvstore.spring;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.ObjectInputFilter;
import java.net.URL;
import java.util.concurrent.atomic.AtomicBoolean;
import org.springframework.core.ConfigurableObjectInputStream;
import org.springframework.util.Assert;

/** Checks each class before it is instantiated, and each object before it can be hashed. */
class FilteredInputStream extends ConfigurableObjectInputStream {
  private final AtomicBoolean reading = new AtomicBoolean(true);
  private final DeserializationBudget budget;
  private final TrustedClasses trusted;
  private final int maxDepth;
  private long arraySlots;

  /**
   * {@code spareSlots} allows for elements that take no space, as in {@code Collections.nCopies}.
   */
  FilteredInputStream(
      byte[] bytes,
      ClassLoader loader,
      TrustedClasses trusted,
      DeserializationBudget budget,
      int maxDepth,
      int spareSlots)
      throws IOException {
    super(new ByteArrayInputStream(bytes), loader);
    this.budget = budget;
    this.trusted = trusted;
    this.maxDepth = maxDepth;
    // An element takes at least a byte, and a hash table has at most eight slots per element.
    this.arraySlots = 8L * bytes.length + spareSlots;
    enableResolveObject(true);

    // Keep the JVM-wide filter, which a stream's own filter would replace.
    ObjectInputFilter global = getObjectInputFilter();
    setObjectInputFilter(info -> {
      check(info);
      return global == null ? ObjectInputFilter.Status.ALLOWED : global.checkInput(info);
    });
  }

  @Override
  protected Object resolveObject(Object value) throws IOException {
    budget.charge(value);
    return value instanceof URL url ? OfflineUrlHandler.copy(url, reading) : value;
  }

  @Override
  public void close() throws IOException {
    reading.set(false);
    super.close();
  }

  void checkClass(Class<?> type) {
    trusted.check(type);
  }

  private void check(ObjectInputFilter.FilterInfo info) {
    budget.checkDeadline();
    Assert.isTrue(
        info.depth() <= maxDepth,
        () -> "objects are nested more than " + maxDepth + " levels deep");

    arraySlots -= Math.max(0, info.arrayLength());
    Assert.isTrue(arraySlots >= 0, "an array is longer than its data");

    Class<?> type = info.serialClass();
    if (type != null) {
      checkClass(type);
    }
  }
}
