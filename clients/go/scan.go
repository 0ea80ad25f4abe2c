package kvstore

import (
	"context"
	"errors"
	"io"
	"iter"
	"time"

	"google.golang.org/grpc"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// Scan iterates over a key range in order, using one server stream, which is closed when the loop exits.
// After a retryable error, it resumes after the last key received; any other error ends the loop. If ctx has
// no deadline, [Config.Timeout] limits the wait for each entry at each endpoint. Iterating again restarts the scan.
// With [Snapshot], it reads pages instead, because a paged snapshot survives a broken connection. It also does
// so with [WithFilter], because a filtered stream can be silent for longer than any timeout.
// Options: those of Range, except [WithPageSize].
func (c *Client) Scan(ctx context.Context, given ...Option) iter.Seq2[*Entry, error] {
	return func(yield func(*Entry, error) bool) {
		o, err := rangeOptions(callScan, given)
		if err != nil {
			yield(nil, err)
			return
		}
		if o.consistency == Snapshot || len(o.filter) > 0 {
			c.Range(ctx, given...)(yield)
			return
		}
		watched, watchdog := c.watch(ctx)
		scan := scan{client: c, watchdog: watchdog, left: o.limit, request: &pb.ScanRequest{
			StartKey: o.start, EndKey: o.end, Prefix: o.prefix, Limit: o.limit, Reverse: o.reverse, KeysOnly: o.keysOnly, Consistency: o.consistency,
			Fields: o.fields,
		}}
		defer func() { scan.watchdog.cancel() }()
		for {
			message, err := scan.next(watched)
			// The node may be frozen or only slow, so each other endpoint also gets the whole timeout.
			for tried := 1; tried < len(c.endpoints) && errors.Is(err, context.DeadlineExceeded) && endOf(ctx) == nil; tried++ {
				scan.watchdog.cancel()
				scan.stream = nil
				watched, scan.watchdog = c.watch(ctx)
				message, err = scan.next(watched)
			}

			if errors.Is(err, io.EOF) {
				return
			}
			if err != nil {
				yield(nil, err)
				return
			}
			if !yield(entryOf(message), nil) {
				return
			}
		}
	}
}

// scan is the state of a Scan. If its stream breaks, it opens another for the rest of the range.
type scan struct {
	client   *Client
	watchdog *watchdog
	request  *pb.ScanRequest
	last     string  // the last key received; empty at the start
	left     *uint64 // the remaining limit; nil if there is none

	stream grpc.ServerStreamingClient[pb.ScanResponse] // nil: to be opened
	at     place                                       // the stream's target
	sent   *sent
}

// next waits for the next message. It returns io.EOF at the end of the range.
func (s *scan) next(ctx context.Context) (*pb.ScanResponse, error) {
	if s.last != "" && s.left != nil && *s.left == 0 {
		return nil, io.EOF
	}
	attempts := s.client.attempts(s.watchdog.start())
	defer s.watchdog.stop()
	for {
		// Check for cancellation before each entry, because many entries may already be buffered.
		if err := s.client.mayBegin(ctx); err != nil {
			return nil, err
		}
		message, err := s.receive(ctx)
		switch {
		case err == nil && message.GetKey() == s.last:
			// Already received before the stream broke.
		case err == nil:
			s.last = message.GetKey()
			s.left = leftAfter(s.left, 1)
			return message, nil
		case errors.Is(err, io.EOF):
			return nil, err
		default:
			s.stream = nil
			if err := attempts.failed(ctx, s.at, s.client.failureAt(ctx, err, read, s.sent)); err != nil {
				return nil, err
			}
		}
	}
}

// receive reads one message, opening the stream if necessary.
func (s *scan) receive(ctx context.Context) (*pb.ScanResponse, error) {
	if s.stream == nil {
		s.at, s.sent = s.client.endpoint(), &sent{}
		stream, err := s.at.service.Scan(ctx, s.rest(), s.sent.option())
		if err != nil {
			return nil, err
		}
		s.stream = stream
	}
	return s.stream.Recv()
}

// rest returns the request for the remaining keys. An ascending scan restarts at the last key, because that
// key's successor may exceed the maximum key length.
func (s *scan) rest() *pb.ScanRequest {
	if s.last == "" {
		return s.request
	}
	if s.request.Reverse {
		s.request.EndKey, s.request.Limit = s.last, s.left
		return s.request
	}
	s.request.StartKey = s.last
	if s.left != nil {
		limit := *s.left + 1
		s.request.Limit = &limit
	}
	return s.request
}

// watchdog cancels a stream that stalls. A deadline would also cancel a long but healthy stream.
type watchdog struct {
	deadline time.Time   // the caller's deadline, which takes precedence if set
	timer    *time.Timer // nil if the caller set a deadline
	timeout  time.Duration
	end      context.CancelCauseFunc
}

// watch attaches a watchdog to ctx, unless ctx has a deadline, which then ends the stream instead.
func (c *Client) watch(ctx context.Context) (context.Context, *watchdog) {
	watchdog := &watchdog{timeout: c.timeout}
	deadline, given := ctx.Deadline()
	ctx, watchdog.end = context.WithCancelCause(ctx)
	if given {
		watchdog.deadline = deadline
	} else {
		watchdog.timer = time.AfterFunc(c.timeout, func() { watchdog.end(context.DeadlineExceeded) })
	}
	return ctx, watchdog
}

// start begins a wait and returns its deadline.
func (w *watchdog) start() time.Time {
	if w.timer == nil {
		return w.deadline
	}
	w.timer.Reset(w.timeout)
	return time.Now().Add(w.timeout)
}

func (w *watchdog) stop() {
	if w.timer != nil {
		w.timer.Stop()
	}
}

func (w *watchdog) cancel() {
	w.stop()
	w.end(nil)
}
