package io.github.kvstore.client;

import static java.nio.charset.StandardCharsets.ISO_8859_1;

import com.google.protobuf.ByteString;
import io.grpc.ChannelCredentials;
import io.grpc.TlsChannelCredentials;
import java.io.IOException;
import java.io.InputStream;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.security.cert.X509Certificate;
import java.time.Instant;
import java.util.Objects;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.regex.Pattern;

/**
 * The reloading view of a security directory. If a file becomes invalid, the last valid version
 * stays in use, because the files may be in the middle of being replaced.
 */
final class SecurityDirectory {
  private static final System.Logger LOG = System.getLogger(SecurityDirectory.class.getName());
  private static final int MAX_FILE_BYTES = 1 << 20;
  private static final long TOKEN_MAX_AGE = TimeUnit.SECONDS.toNanos(1);
  private static final long CERTIFICATES_MAX_AGE = TimeUnit.MILLISECONDS.toNanos(500);

  /** A number sign at the start of a line or after whitespace, and the rest of that line. */
  private static final Pattern COMMENT = Pattern.compile("(?<!\\S)#[^\\n]*");

  private final Path directory; // null without security
  private final AtomicLong tokenReadAt = new AtomicLong(System.nanoTime());
  private volatile long certificatesReadAt = System.nanoTime();
  private final AtomicLong renewals = new AtomicLong();
  private volatile X509Certificate certificate; // null if the client presents none
  private volatile String token = "";
  private TlsFiles files = new TlsFiles(null, null, null);
  private ChannelCredentials credentials = TlsChannelCredentials.create();

  SecurityDirectory(Path directory) {
    this.directory = directory;
    if (directory == null) {
      return;
    }
    if (!Files.isDirectory(directory)) {
      throw invalid(directory, "is not a directory; create it with `kvstore cert create`");
    }
    loadToken();
    loadCertificates();
  }

  /** Returns whether the client may connect to an address. With a directory, it must be private. */
  boolean permits(Address address) {
    return directory == null || address.isPrivate();
  }

  /** Returns the token, or "" if there is none. */
  String token() {
    if (directory != null) {
      long readAt = tokenReadAt.get();
      long now = System.nanoTime();
      if (now - readAt >= TOKEN_MAX_AGE && tokenReadAt.compareAndSet(readAt, now)) {
        reload(this::loadToken);
      }
    }
    return token;
  }

  /** Returns how often the client's certificate has changed. */
  long renewals() {
    if (directory != null && areCertificatesStale()) {
      // Concurrent callers wait, because after an idle period the old certificate may have expired.
      synchronized (this) {
        if (areCertificatesStale()) {
          reload(this::loadCertificates);
          certificatesReadAt = System.nanoTime();
        }
      }
    }
    return renewals.get();
  }

  /** Returns a message that names the file if the certificate in use has expired, or else null. */
  String expiry() {
    X509Certificate current = certificate;
    if (current == null || current.getNotAfter().toInstant().isAfter(Instant.now())) {
      return null;
    }
    return directory.resolve("tls.crt")
        + " expired at "
        + current.getNotAfter().toInstant()
        + "; replace it and tls.key with a valid pair, for example from"
        + " `kvstore cert create --renew`";
  }

  private boolean areCertificatesStale() {
    return System.nanoTime() - certificatesReadAt >= CERTIFICATES_MAX_AGE;
  }

  /** Returns the TLS credentials, which are the same object while the files are unchanged. */
  synchronized ChannelCredentials credentials() {
    if (directory != null) {
      reload(this::loadCertificates);
    }
    return credentials;
  }

  private static void reload(Runnable load) {
    try {
      load.run();
    } catch (InvalidArgumentException e) {
      LOG.log(System.Logger.Level.DEBUG, "keeping the previous credentials", e);
    }
  }

  private void loadToken() {
    ByteString content = read("token");
    String lines = content == null ? "" : content.toStringUtf8();
    String text = COMMENT.matcher(lines).replaceAll("").strip();

    if (text.isEmpty() && lines.contains("#")) {
      throw invalid(
          directory.resolve("token"), "has only comments; a secret must not start with #");
    }
    if (text.chars().anyMatch(c -> c < '!' || c > '~')) {
      throw invalid(directory.resolve("token"), "must contain exactly one token");
    }
    if (!text.isEmpty()) {
      token = text;
    }
  }

  private synchronized void loadCertificates() {
    // A client with a token presents its certificate only on request.
    boolean required = read("present-certificate") != null;
    TlsFiles current =
        token.isEmpty() || required
            ? new TlsFiles(read("ca.crt"), read("tls.crt"), read("tls.key"))
            : new TlsFiles(read("ca.crt"), null, null);
    if (required && current.chain() == null) {
      throw invalid(directory.resolve("tls.crt"), "is missing, but present-certificate exists");
    }
    if (current.equals(files)) {
      return;
    }

    X509Certificate next = current.certificate(directory);
    if (mayAdopt(current, next)) {
      credentials = current.toCredentials(directory);
      files = current;
      if (!Objects.equals(next, certificate)) {
        certificate = next;
        renewals.incrementAndGet();
      }
    }
  }

  /**
   * Files can be missing while they are replaced, which must not select the system's CAs or the
   * anonymous user. A valid certificate also stays until its successor is valid.
   */
  private boolean mayAdopt(TlsFiles current, X509Certificate next) {
    if (current.authorities() == null && files.authorities() != null) {
      return false;
    }
    if (certificate == null) {
      return true;
    }
    if (next == null) {
      return !token.isEmpty();
    }
    return next.getNotBefore().toInstant().isBefore(Instant.now()) || expiry() != null;
  }

  /** Returns a file without byte order marks, or null if the directory has no such entry. */
  private ByteString read(String name) {
    Path file = directory.resolve(name);
    try (InputStream in = Files.newInputStream(file)) {
      byte[] content = in.readNBytes(MAX_FILE_BYTES + 1);
      if (content.length > MAX_FILE_BYTES) {
        throw invalid(file, "has more than " + MAX_FILE_BYTES + " bytes");
      }

      String bytes = new String(content, ISO_8859_1);
      if (bytes.startsWith("\377\376") || bytes.startsWith("\376\377")) {
        throw invalid(file, "is encoded in UTF-16; save it as UTF-8");
      }
      return ByteString.copyFrom(bytes.replace("\357\273\277", ""), ISO_8859_1);
    } catch (NoSuchFileException e) {
      if (Files.isSymbolicLink(file)) {
        throw invalid(file, "is a link whose target is missing");
      }
      return null;
    } catch (IOException e) {
      throw invalid(file, "cannot be read: " + e);
    }
  }

  static KvException invalid(Path file, String problem) {
    return Errors.invalid("INVALID_SECURITY", file + " " + problem);
  }
}
