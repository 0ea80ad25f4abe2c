package kvstore

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"google.golang.org/genproto/googleapis/rpc/code"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Error categories, for use with errors.Is. An error matches at most one of them.
var (
	// ErrInvalidArgument means that the request is invalid. Retrying it cannot succeed.
	ErrInvalidArgument = errors.New("kvstore: invalid argument")
	// ErrVersionMismatch means that [WithIfUnchanged] or [WithIfVersion] failed, or that [Client.Transact] kept
	// conflicting with other writers until its deadline, in which case Metadata["key"] is the most contended key.
	// Nothing was written.
	ErrVersionMismatch = errors.New("kvstore: version mismatch")
	// ErrKeyNotFound means that a key that a write requires, or the version of a rollback, does not exist.
	ErrKeyNotFound = errors.New("kvstore: key not found")
	// ErrFieldNotFound means that the document has no part at the pointer.
	ErrFieldNotFound = errors.New("kvstore: field not found")
	// ErrLeaseNotFound means that the lease has ended or never existed.
	ErrLeaseNotFound = errors.New("kvstore: lease not found")
	// ErrLockLost means that a lock did not last, so another holder may have run. Metadata["key"] is the lock's name.
	ErrLockLost = errors.New("kvstore: lock lost")
	// ErrClaimLost means that a job's claim has ended, or that a lease does not hold its feed. Nothing was written.
	ErrClaimLost = errors.New("kvstore: claim lost")
	// ErrFeedNotFound means that the feed does not exist.
	ErrFeedNotFound = errors.New("kvstore: feed not found")
	// ErrPatchFailed means that a patch does not apply to the document. Nothing was written.
	ErrPatchFailed = errors.New("kvstore: patch failed")
	// ErrUnsupported means that the node, or a proxy in front of it, does not implement the call. The request was not applied.
	ErrUnsupported = errors.New("kvstore: unsupported")
	// ErrOverloaded means that a server limit was reached. Nothing was written.
	ErrOverloaded = errors.New("kvstore: overloaded")
	// ErrQuotaExceeded means that the write would add data to a tenant that has reached its quota. Nothing was written,
	// and the client does not retry. Metadata["tenant"] is the tenant's prefix.
	ErrQuotaExceeded = errors.New("kvstore: quota exceeded")
	// ErrUnavailable means that no node can currently serve the request. Nothing was written.
	ErrUnavailable = errors.New("kvstore: unavailable")
	// ErrOutcomeUnknown means that a write may or may not have been applied. Retrying it with the same
	// [WithRequestID] within 10 minutes ensures that it is applied only once.
	ErrOutcomeUnknown = errors.New("kvstore: outcome unknown")
	// ErrUnauthenticated means that the server requires a credential, or rejected the token or certificate.
	ErrUnauthenticated = errors.New("kvstore: unauthenticated")
	// ErrPermissionDenied means that the authenticated user lacks permission for the operation.
	ErrPermissionDenied = errors.New("kvstore: permission denied")
	// ErrCorruption means that stored data is corrupt.
	ErrCorruption = errors.New("kvstore: corruption")
	// ErrDecode means that a stored value does not fit the type given to [As]. Metadata["key"] names the key.
	ErrDecode = errors.New("kvstore: cannot decode")
	// ErrClosed means that the client, the session, the cache or the lease handle was closed.
	ErrClosed = errors.New("kvstore: closed")
)

const (
	errorDomain              = "kvstore"
	reasonCacheTooLarge      = "CACHE_TOO_LARGE"
	reasonCallbackFailed     = "CALLBACK_FAILED"
	reasonClaimLost          = "CLAIM_LOST"
	reasonFailedPrecondition = "FAILED_PRECONDITION"
	reasonFeedNotFound       = "FEED_NOT_FOUND"
	reasonFieldNotFound      = "FIELD_NOT_FOUND"
	reasonInvalidEndpoint    = "INVALID_ENDPOINT"
	reasonInvalidJSON        = "INVALID_JSON"
	reasonInvalidKey         = "INVALID_KEY"
	reasonInvalidLimit       = "INVALID_LIMIT"
	reasonInvalidOption      = "INVALID_OPTION"
	reasonInvalidPageToken   = "INVALID_PAGE_TOKEN"
	reasonInvalidPatch       = "INVALID_PATCH"
	reasonInvalidPointer     = "INVALID_POINTER"
	reasonInvalidRequest     = "INVALID_REQUEST"
	reasonInvalidRequestID   = "INVALID_REQUEST_ID"
	reasonInvalidSecurity    = "INVALID_SECURITY"
	reasonInvalidTTL         = "INVALID_TTL"
	reasonInvalidToken       = "INVALID_TOKEN"
	reasonInvalidValue       = "INVALID_VALUE"
	reasonInvalidVersion     = "INVALID_VERSION"
	reasonKeyNotFound        = "KEY_NOT_FOUND"
	reasonLeaseNotFound      = "LEASE_NOT_FOUND"
	reasonLockLost           = "LOCK_LOST"
	reasonOutcomeUnknown     = "OUTCOME_UNKNOWN"
	reasonPatchFailed        = "PATCH_FAILED"
	reasonQuota              = "QUOTA"
	reasonVersionMismatch    = "VERSION_MISMATCH"
)

// Error is the type of every error that a call returns. Use errors.As to access its fields, and errors.Is to
// compare it with this package's sentinel errors. After a deadline or cancellation, it also matches
// context.DeadlineExceeded or context.Canceled.
type Error struct {
	// Code is the gRPC status code. Transport errors are Unavailable, except for deadlines and resource limits.
	Code codes.Code
	// Reason is the server's stable error identifier, such as "INVALID_KEY". It is empty if the error did not
	// come from the server: the transport or a proxy failed, or the deadline passed.
	Reason string
	// Message is a human-readable description.
	Message string
	// Metadata holds machine-readable details, such as the limit that was exceeded.
	Metadata map[string]string

	unknown     bool          // the write may have been applied
	unsent      bool          // there was no connection, so nothing was sent
	undecodable bool          // the stored value does not fit the requested type
	retryAfter  time.Duration // the minimum retry delay that the server requested
	cause       error         // why the client gave up; see Unwrap
}

// Error formats the code, reason and message.
func (e *Error) Error() string {
	text := "kvstore: "
	if e.unknown && e.Reason != reasonOutcomeUnknown {
		text += "outcome unknown: "
	}
	return text + e.text()
}

func (e *Error) text() string {
	text := code.Code(e.Code).String()
	if e.Reason != "" {
		text += " " + e.Reason
	}
	return text + ": " + e.Message
}

// Is matches this package's sentinel errors. It also matches context.DeadlineExceeded if the deadline expired
// on the server.
func (e *Error) Is(target error) bool {
	switch target {
	case ErrOutcomeUnknown:
		return e.unknown
	case ErrInvalidArgument:
		return e.Code == codes.InvalidArgument && !e.unknown && !e.undecodable
	case ErrDecode:
		return e.undecodable
	case ErrVersionMismatch:
		return e.Reason == reasonVersionMismatch && !e.unknown
	case ErrKeyNotFound:
		return e.Reason == reasonKeyNotFound
	case ErrFieldNotFound:
		return e.Reason == reasonFieldNotFound
	case ErrLeaseNotFound:
		return e.Reason == reasonLeaseNotFound
	case ErrLockLost:
		return e.Reason == reasonLockLost
	case ErrClaimLost:
		return e.Reason == reasonClaimLost
	case ErrFeedNotFound:
		return e.Reason == reasonFeedNotFound
	case ErrPatchFailed:
		return e.Reason == reasonPatchFailed
	case ErrUnsupported:
		return e.Code == codes.Unimplemented
	case ErrOverloaded:
		return e.Code == codes.ResourceExhausted && !e.unknown && !e.isOverQuota()
	case ErrQuotaExceeded:
		return e.isOverQuota()
	case ErrUnavailable:
		return e.Code == codes.Unavailable && !e.unknown
	case ErrCorruption:
		return e.Code == codes.DataLoss && !e.unknown
	case ErrUnauthenticated:
		return e.Code == codes.Unauthenticated && !e.unknown
	case ErrPermissionDenied:
		return e.Code == codes.PermissionDenied && !e.unknown
	case context.DeadlineExceeded:
		return e.Code == codes.DeadlineExceeded
	}
	return false
}

// Unwrap returns the context's error or [ErrClosed], if one of them ended the call, or the error of a decoder or a
// cache callback.
func (e *Error) Unwrap() error { return e.cause }

// GRPCStatus supports status.FromError and status.Code.
func (e *Error) GRPCStatus() *status.Status { return status.New(e.Code, e.Message) }

// retryable reports whether another attempt may succeed.
func (e *Error) retryable() bool {
	// A quota has rejected the write, or some parts of a per-shard batch.
	_, hasTenant := e.Metadata["tenant"]
	return e.cause == nil && !hasTenant && (e.unknown || e.Code == codes.Unavailable || e.Code == codes.ResourceExhausted)
}

// isOverQuota tests for the metadata's presence, because the tenant of a quota on all keys is empty.
func (e *Error) isOverQuota() bool {
	_, hasTenant := e.Metadata["tenant"]
	return hasTenant && e.Reason == reasonQuota
}

// settles reports whether this error also decides the outcome of the write's other attempts, because the shard has
// recorded it under the request id. After any other rejection, a delayed attempt may still be applied.
func (e *Error) settles() bool {
	switch e.Reason {
	case reasonVersionMismatch, reasonKeyNotFound, reasonFieldNotFound, reasonLeaseNotFound, reasonPatchFailed, reasonClaimLost:
		return true
	}
	return false
}

// endedBy records that the client gave up, and why.
func (e *Error) endedBy(cause error) {
	e.cause, e.Code = cause, status.FromContextError(cause).Code()
	if cause == ErrClosed {
		e.Code = codes.Canceled
	}
}

func invalid(reason, format string, arguments ...any) *Error {
	return &Error{Code: codes.InvalidArgument, Reason: reason, Message: fmt.Sprintf(format, arguments...)}
}

func closed(what string) *Error {
	return &Error{Code: codes.Canceled, Message: what + " is closed", cause: ErrClosed}
}

// notSent is the error for a call that ended before an attempt began, so that a write is known not to be
// applied.
func notSent(ended error) *Error {
	return &Error{Code: status.FromContextError(ended).Code(), Message: "not sent: " + ended.Error(), cause: ended}
}

// failureOf converts a grpc error to an Error. If the server did not respond, the cause may be that ctx ended
// or the client was closed.
func (c *Client) failureOf(ctx context.Context, err error, kind kind) *Error {
	failure := fromStatus(status.Convert(err), kind)
	if failure.Reason != "" {
		return failure
	}
	if ended := endOf(ctx); ended != nil {
		failure.endedBy(ended)
	} else if c.closed.Load() {
		failure.endedBy(ErrClosed)
	}
	return failure
}

// failureAt is failureOf for one attempt. If the attempt sent nothing, a write cannot have been applied.
func (c *Client) failureAt(ctx context.Context, err error, kind kind, sent *sent) *Error {
	// A stalled attempt may still have been connecting, which does not show that the endpoint is unreachable.
	if err == errStalled || !sent.nothing() {
		return c.failureOf(ctx, err, kind)
	}
	failure := c.failureOf(ctx, err, read)
	if failure.Reason == "" && failure.cause == nil && failure.Code == codes.Unavailable {
		failure.unsent = true
		failure.Message = "no connection to a node, nothing was sent: " + failure.Message
		if expired := c.security.expiryError(); expired != nil {
			failure.Message += "; " + expired.Message
		} else if strings.Contains(failure.Message, "reading server preface") {
			failure.Message += "; the node may require https://, or a certificate of this cluster in tls.crt"
		}
	}
	return failure
}

// endOf returns why ctx has ended: its deadline (or one that this package set as the cause) or its
// cancellation. It returns nil if ctx is still live.
func endOf(ctx context.Context) error {
	// The server enforces the same deadline, and its error may arrive before the context's timer fires.
	deadline, given := ctx.Deadline()
	if given && !time.Now().Before(deadline) || context.Cause(ctx) == context.DeadlineExceeded {
		return context.DeadlineExceeded
	}
	return ctx.Err()
}

// fromStatus converts a status and its details to an Error.
func fromStatus(answer *status.Status, kind kind) *Error {
	failure := &Error{Code: answer.Code(), Message: answer.Message()}
	for _, detail := range answer.Details() {
		switch detail := detail.(type) {
		case *errdetails.ErrorInfo:
			if detail.GetDomain() == errorDomain {
				failure.Reason, failure.Metadata = detail.GetReason(), detail.GetMetadata()
			}
		case *errdetails.RetryInfo:
			failure.retryAfter = detail.GetRetryDelay().AsDuration()
		}
	}
	if failure.Reason == "" && mayBeTransport(failure.Code) {
		failure.unknown = kind == write
		if failure.Code != codes.DeadlineExceeded && failure.Code != codes.ResourceExhausted {
			failure.Code = codes.Unavailable
		}
	}
	failure.unknown = failure.unknown || failure.Reason == reasonOutcomeUnknown
	return failure
}

// mayBeTransport reports whether grpc, a proxy or a connection reset can produce this code at any point in a
// call. Other codes mean that an intermediary rejected the call without forwarding it.
func mayBeTransport(code codes.Code) bool {
	switch code {
	case codes.Unavailable, codes.Canceled, codes.DeadlineExceeded, codes.Internal, codes.Unknown, codes.Aborted, codes.ResourceExhausted:
		return true
	}
	return false
}
