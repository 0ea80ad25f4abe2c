package io.github.kvstore.client;

import com.google.protobuf.Any;
import com.google.protobuf.InvalidProtocolBufferException;
import com.google.rpc.ErrorInfo;
import com.google.rpc.RetryInfo;
import io.grpc.Metadata;
import io.grpc.Status;
import io.grpc.Status.Code;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.TimeUnit;

/** Converts gRPC statuses to exceptions, and classifies exceptions for retries. */
final class Errors {
  private static final Metadata.Key<byte[]> DETAILS =
      Metadata.Key.of("grpc-status-details-bin", Metadata.BINARY_BYTE_MARSHALLER);

  /** The codes that gRPC, a proxy or a connection reset can produce at any point in a call. */
  private static final Set<Code> TRANSPORT_CODES =
      Set.of(
          Code.UNAVAILABLE,
          Code.CANCELLED,
          Code.UNKNOWN,
          Code.INTERNAL,
          Code.ABORTED,
          Code.RESOURCE_EXHAUSTED,
          Code.DEADLINE_EXCEEDED);

  private static final long MAX_RETRY_DELAY_SECONDS = 86_400;

  private Errors() {}

  /** Returns whether gRPC or a proxy can produce {@code code} at any point of a call. */
  static boolean mayBeTransport(Code code) {
    return TRANSPORT_CODES.contains(code);
  }

  static KvException of(Status status, Metadata trailers, boolean write) {
    String message = Objects.requireNonNullElse(status.getDescription(), status.getCode().name());
    Throwable cause = status.getCause();
    KvException error =
        of(
            status.getCode(),
            cause == null ? message : describe(message, cause),
            details(trailers),
            write);
    if (cause != null) {
      error.initCause(cause);
    }
    return error;
  }

  static KvException of(com.google.rpc.Status status, boolean write) {
    return of(
        Status.fromCodeValue(status.getCode()).getCode(),
        status.getMessage(),
        status.getDetailsList(),
        write);
  }

  private static KvException of(Code code, String message, List<Any> details, boolean write) {
    ErrorInfo info = ErrorInfo.getDefaultInstance();
    long retryAfter = 0;
    for (Any detail : details) {
      try {
        if (detail.is(ErrorInfo.class)
            && detail.unpack(ErrorInfo.class).getDomain().equals("kvstore")) {
          info = detail.unpack(ErrorInfo.class);
        } else if (detail.is(RetryInfo.class)) {
          var delay = detail.unpack(RetryInfo.class).getRetryDelay();
          retryAfter =
              TimeUnit.SECONDS.toNanos(Math.min(delay.getSeconds(), MAX_RETRY_DELAY_SECONDS))
                  + delay.getNanos();
        }
      } catch (InvalidProtocolBufferException _) {
        // A malformed detail counts as missing, which leaves a write's outcome unknown.
      }
    }
    boolean transport = info.getReason().isEmpty() && TRANSPORT_CODES.contains(code);
    if (transport && code != Code.DEADLINE_EXCEEDED && code != Code.RESOURCE_EXHAUSTED) {
      code = Code.UNAVAILABLE;
    }
    KvException error =
        transport && write
            ? outcomeUnknown(code, message)
            : category(code, info.getReason(), info.getMetadataMap())
                .create(code, info.getReason(), message, info.getMetadataMap());
    error.retryAfterNanos = retryAfter;
    return error;
  }

  /** Replaces Netty's pipeline dump with the root cause, such as an untrusted certificate. */
  private static String describe(String message, Throwable cause) {
    Throwable root = cause;
    while (root.getCause() != null) {
      root = root.getCause();
    }
    return message.lines().findFirst().orElse("")
        + ": "
        + Objects.requireNonNullElse(root.getMessage(), root.toString());
  }

  private static List<Any> details(Metadata trailers) {
    byte[] encoded = trailers == null ? null : trailers.get(DETAILS);
    try {
      return encoded == null
          ? List.of()
          : com.google.rpc.Status.parseFrom(encoded).getDetailsList();
    } catch (InvalidProtocolBufferException e) {
      return List.of();
    }
  }

  private interface Category {
    KvException create(Code code, String reason, String message, Map<String, String> metadata);
  }

  private static Category category(Code code, String reason, Map<String, String> metadata) {
    if (reason.equals("QUOTA") && metadata.containsKey("tenant")) {
      return QuotaExceededException::new;
    }

    return switch (reason) {
      case "OUTCOME_UNKNOWN" -> OutcomeUnknownException::new;
      case "VERSION_MISMATCH" -> VersionMismatchException::new;
      case "KEY_NOT_FOUND" -> KeyNotFoundException::new;
      case "FIELD_NOT_FOUND" -> FieldNotFoundException::new;
      case "LEASE_NOT_FOUND" -> LeaseNotFoundException::new;
      case "CLAIM_LOST" -> ClaimLostException::new;
      case "FEED_NOT_FOUND" -> FeedNotFoundException::new;
      case "PATCH_FAILED" -> PatchFailedException::new;
      default ->
          switch (code) {
            case INVALID_ARGUMENT -> InvalidArgumentException::new;
            case RESOURCE_EXHAUSTED -> OverloadedException::new;
            case UNAVAILABLE -> UnavailableException::new;
            case DEADLINE_EXCEEDED -> DeadlineExceededException::new;
            case UNAUTHENTICATED -> UnauthenticatedException::new;
            case PERMISSION_DENIED -> PermissionDeniedException::new;
            case UNIMPLEMENTED -> UnsupportedException::new;
            case DATA_LOSS -> CorruptionException::new;
            default -> KvException::new;
          };
    };
  }

  /** Returns an error of the same category, with another message and other metadata. */
  static KvException wrap(KvException error, String message, Map<String, String> metadata) {
    // The code and the reason do not identify the categories that the client assigns.
    Category category = category(error.code(), error.reason(), error.metadata());
    if (error instanceof OutcomeUnknownException) {
      category = OutcomeUnknownException::new;
    } else if (error instanceof ClientClosedException) {
      category = ClientClosedException::new;
    }

    KvException wrapped = category.create(error.code(), error.reason(), message, metadata);
    wrapped.initCause(error);
    return wrapped;
  }

  static KvException invalid(String reason, String message) {
    return new InvalidArgumentException(Code.INVALID_ARGUMENT, reason, message, Map.of());
  }

  static KvException lockLost(String name, String consequence) {
    String message = "the lock \"%s\" was lost, so %s".formatted(name, consequence);
    return new LockLostException(Code.ABORTED, "LOCK_LOST", message, Map.of("key", name));
  }

  static KvException closed(String what) {
    return new ClientClosedException(Code.CANCELLED, "", what + " is closed", Map.of());
  }

  static KvException deadlineExceeded(String message) {
    return new DeadlineExceededException(Code.DEADLINE_EXCEEDED, "", message, Map.of());
  }

  static KvException outcomeUnknown(Code code, String message) {
    return new OutcomeUnknownException(
        code, "", "the write may or may not have been applied: " + message, Map.of());
  }

  static KvException cancelled(String message) {
    return new KvException(Code.CANCELLED, "", message, Map.of());
  }

  /** Restores the thread's interrupt flag, and returns the error for the interrupted call. */
  static KvException interrupted() {
    Thread.currentThread().interrupt();
    return cancelled("the thread was interrupted");
  }

  static boolean isRetryable(KvException error) {
    return error instanceof UnavailableException
        || error instanceof OverloadedException
        // The error names a tenant if its quota has rejected some parts of a per-shard batch.
        || (error instanceof OutcomeUnknownException && !error.metadata().containsKey("tenant"));
  }

  /**
   * Returns whether the shard has recorded the error under the request id, so that it applies to
   * all attempts. After any other rejection, a delayed attempt may still be applied.
   */
  static boolean isDefinitive(KvException error) {
    return switch (error.reason()) {
      case "VERSION_MISMATCH",
          "KEY_NOT_FOUND",
          "FIELD_NOT_FOUND",
          "LEASE_NOT_FOUND",
          "CLAIM_LOST",
          "PATCH_FAILED" ->
          true;
      default -> false;
    };
  }
}
