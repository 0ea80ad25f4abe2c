package io.github.kvstore.spring;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.ObjectOutputStream;
import java.io.ObjectStreamClass;
import java.net.InetAddress;
import java.net.Proxy;
import java.net.URL;
import java.net.URLConnection;
import java.net.URLStreamHandler;
import java.nio.ByteBuffer;
import java.util.concurrent.atomic.AtomicBoolean;

/**
 * Keeps {@link URL#hashCode} and {@link URL#equals} from resolving the host during deserialization.
 * URLs cannot simply be rejected, because the issuer of an OpenID Connect token is a URL.
 */
@SuppressWarnings("deprecation") // URL.of needs a URI, and a stored URL may not be a valid one.
final class OfflineUrlHandler extends URLStreamHandler {
  private static final int NOT_HASHED = -1;

  /** The stream header and four type codes precede the first field, which is the hash code. */
  private static final int HASH_OFFSET = 8;

  private final URL original;
  private final int storedHash;
  private final AtomicBoolean offline;

  private OfflineUrlHandler(URL original, AtomicBoolean offline) throws IOException {
    this.original = original;
    this.storedHash = storedHash(original);
    this.offline = offline;
  }

  /** Returns an equal URL that makes no DNS lookup while {@code offline} is true. */
  static URL copy(URL url, AtomicBoolean offline) throws IOException {
    return new URL(null, url.toExternalForm(), new OfflineUrlHandler(url, offline));
  }

  @Override
  protected InetAddress getHostAddress(URL url) {
    return offline.get() ? null : super.getHostAddress(url);
  }

  /** Keeps the stored hash code, so that an ordinary URL still finds its copy in a set. */
  @Override
  protected int hashCode(URL url) {
    // URLs that are resolved against the copy inherit this handler.
    boolean same = url.toExternalForm().equals(original.toExternalForm());
    return same && storedHash != NOT_HASHED ? storedHash : super.hashCode(url);
  }

  @Override
  protected int getDefaultPort() {
    return original.getDefaultPort();
  }

  @Override
  protected URLConnection openConnection(URL url) throws IOException {
    return new URL(url.toExternalForm()).openConnection();
  }

  @Override
  protected URLConnection openConnection(URL url, Proxy proxy) throws IOException {
    return new URL(url.toExternalForm()).openConnection(proxy);
  }

  /** Reads the cached hash code from the serialized form, because the getter would compute it. */
  private static int storedHash(URL url) throws IOException {
    var bytes = new ByteArrayOutputStream();
    try (var out =
        new ObjectOutputStream(bytes) {
          @Override
          protected void writeClassDescriptor(ObjectStreamClass descriptor) {}
        }) {
      out.writeObject(url);
    }
    return ByteBuffer.wrap(bytes.toByteArray()).getInt(HASH_OFFSET);
  }
}
