package io.github.kvstore.client;

import static io.github.kvstore.client.SecurityDirectory.invalid;

import com.google.protobuf.ByteString;
import io.grpc.ChannelCredentials;
import io.grpc.TlsChannelCredentials;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyFactory;
import java.security.PublicKey;
import java.security.Signature;
import java.security.cert.CertificateFactory;
import java.security.cert.X509Certificate;
import java.security.spec.PKCS8EncodedKeySpec;
import java.time.Instant;
import java.util.Base64;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** The PEM files of a security directory. A missing file is null. */
record TlsFiles(ByteString authorities, ByteString chain, ByteString key) {
  private static final Pattern PKCS8 =
      Pattern.compile("-----BEGIN PRIVATE KEY-----([^-]+)-----END");

  /** Validates the files first, because a failed handshake would not name the invalid file. */
  ChannelCredentials toCredentials(Path directory) {
    var credentials = TlsChannelCredentials.newBuilder();
    try {
      if (authorities != null) {
        firstCertificate(authorities, directory.resolve("ca.crt"));
        credentials.trustManager(authorities.newInput());
      }
      if (chain != null || key != null) {
        checkIdentity(directory.resolve("tls.crt"), directory.resolve("tls.key"));
        credentials.keyManager(chain.newInput(), key.newInput());
      }
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
    return credentials.build();
  }

  /** Returns the client's certificate, or null if there is none. */
  X509Certificate certificate(Path directory) {
    return chain == null ? null : firstCertificate(chain, directory.resolve("tls.crt"));
  }

  private void checkIdentity(Path chainFile, Path keyFile) {
    if (chain == null || key == null) {
      throw invalid(
          chain == null ? chainFile : keyFile, "is missing; tls.crt and tls.key belong together");
    }
    X509Certificate certificate = firstCertificate(chain, chainFile);
    Instant expiry = certificate.getNotAfter().toInstant();
    if (expiry.isBefore(Instant.now())) {
      throw invalid(
          chainFile, "expired at " + expiry + "; renew it with `kvstore cert create --renew`");
    }
    Matcher pem = PKCS8.matcher(key.toStringUtf8());
    if (!pem.find()) {
      throw invalid(
          keyFile,
          "has no unencrypted PKCS #8 key; convert it with `openssl pkcs8 -topk8 -nocrypt`");
    }
    if (!isPair(certificate.getPublicKey(), pem.group(1))) {
      throw invalid(keyFile, "is not an EC or RSA key that matches tls.crt");
    }
  }

  private static boolean isPair(PublicKey publicKey, String privateKey) {
    try {
      String algorithm = publicKey.getAlgorithm();
      var encoded = new PKCS8EncodedKeySpec(Base64.getMimeDecoder().decode(privateKey));
      var signer =
          Signature.getInstance(algorithm.equals("EC") ? "SHA256withECDSA" : "SHA256withRSA");
      signer.initSign(KeyFactory.getInstance(algorithm).generatePrivate(encoded));
      byte[] signature = signer.sign();
      signer.initVerify(publicKey);
      return signer.verify(signature);
    } catch (GeneralSecurityException | IllegalArgumentException e) {
      return false;
    }
  }

  private static X509Certificate firstCertificate(ByteString pem, Path file) {
    try {
      if (!pem.toStringUtf8().contains("-----BEGIN CERTIFICATE-----")) {
        throw invalid(file, "contains no PEM certificate");
      }
      return (X509Certificate)
          CertificateFactory.getInstance("X.509").generateCertificates(pem.newInput()).stream()
              .findFirst()
              .orElseThrow(GeneralSecurityException::new);
    } catch (GeneralSecurityException e) {
      throw invalid(file, "contains a malformed certificate");
    }
  }

  @Override
  public String toString() {
    return "TlsFiles"; // Omits the private key.
  }
}
