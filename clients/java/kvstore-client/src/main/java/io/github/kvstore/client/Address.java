package io.github.kvstore.client;

import java.net.URI;
import java.net.URISyntaxException;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** A node's gRPC address. An IPv6 host includes its brackets. */
record Address(boolean tls, String host, int port) {
  private static final Pattern SYNTAX =
      Pattern.compile("(https?://)?([\\w.-]+|\\[[\\p{XDigit}:.]+]):(\\d{1,5})/?");
  private static final Pattern LOOPBACK =
      Pattern.compile("(?i)localhost|\\[::1]|127(\\.(25[0-5]|2[0-4]\\d|1?\\d?\\d)){3}");

  static Address parse(String endpoint) {
    return parse(endpoint, /* tlsByDefault= */ false);
  }

  /** Parses an endpoint. {@code tlsByDefault} applies if the endpoint has no scheme. */
  static Address parse(String endpoint, boolean tlsByDefault) {
    Matcher parts = SYNTAX.matcher(endpoint.strip());
    int port = parts.matches() ? Integer.parseInt(parts.group(3)) : 0;
    if (port < 1 || port > 65_535 || !isUriAuthority(parts.group(2) + ":" + port)) {
      // The part before an @ may be a password.
      String shown = endpoint.replaceFirst("(?s)^.*@", "...@");
      throw Errors.invalid(
          "INVALID_ENDPOINT",
          "the endpoint \""
              + shown
              + "\" must be host:port, http://host:port or https://host:port"
              + ", with an IP address or a host name without underscores");
    }
    boolean tls = parts.group(1) == null ? tlsByDefault : parts.group(1).equals("https://");
    return new Address(tls, parts.group(2), port);
  }

  /** gRPC accepts only the host names that {@link URI} accepts, which excludes underscores. */
  private static boolean isUriAuthority(String authority) {
    try {
      return new URI("//" + authority).getHost() != null;
    } catch (URISyntaxException e) {
      return false;
    }
  }

  boolean isLoopback() {
    return LOOPBACK.matcher(host).matches();
  }

  /** Returns whether traffic to this address is safe from eavesdropping. */
  boolean isPrivate() {
    return tls || isLoopback();
  }

  @Override
  public String toString() {
    return (tls ? "https://" : "http://") + host + ":" + port;
  }
}
