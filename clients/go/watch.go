package kvstore

import (
	"context"
	"iter"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

const (
	// A stream that sends nothing for this long is considered broken. Nodes send a heartbeat every 4 seconds.
	watchSilence = 10 * time.Second
	// The limit doubles after each timeout, up to this maximum.
	watchSilenceMax = 90 * time.Second
	// Longer than all retries of a call, so that the retry count limits the start of a watch. A real deadline
	// could expire while a node reads a large initial state.
	watchBegin = 1000 * time.Second
	// The number of doublings after which the backoff stops growing.
	doublingsMax = 10
)

// ChangeKind is the kind of a Change.
type ChangeKind string

const (
	// ChangePut means that a value was stored, or is being sent as part of the current state.
	ChangePut ChangeKind = "put"
	// ChangeDeleted means that the key was deleted.
	ChangeDeleted ChangeKind = "deleted"
	// ChangeExpired means that the key's TTL or lease expired.
	ChangeExpired ChangeKind = "expired"
	// ChangeUnmatched means that a value was stored that fails [WithFilter]. A cache must drop the key.
	ChangeUnmatched ChangeKind = "unmatched"
	// ChangeReset means that the caller must discard all cached keys. The current state follows.
	ChangeReset ChangeKind = "reset"
	// ChangeProgress means that all earlier changes have been delivered. It requires [WithProgress].
	ChangeProgress ChangeKind = "progress"
)

var changeKinds = map[pb.EventKind]ChangeKind{
	pb.EventKind_EVENT_KIND_PUT:       ChangePut,
	pb.EventKind_EVENT_KIND_DELETED:   ChangeDeleted,
	pb.EventKind_EVENT_KIND_EXPIRED:   ChangeExpired,
	pb.EventKind_EVENT_KIND_UNMATCHED: ChangeUnmatched,
}

// Change is an event from a watch.
type Change struct {
	Kind ChangeKind
	// Key is empty for ChangeReset and ChangeProgress.
	Key string
	// Version is the version of the write, the delete or the expired value.
	Version uint64
	// Entry is the new entry for ChangePut, and nil otherwise.
	Entry *Entry
	// Token resumes a watch of the same keys with [WithResume]. The resumed watch may repeat a few changes, but
	// misses none. Token is empty until the initial state is complete.
	Token string
}

// ApplyTo applies the change to mirror, a local copy of the watched keys.
func (c *Change) ApplyTo(mirror map[string]*Entry) {
	switch {
	case c.Kind == ChangeReset:
		clear(mirror)
	case c.Entry != nil:
		mirror[c.Key] = c.Entry
	default:
		delete(mirror, c.Key)
	}
}

// Watch streams changes to keys: puts, deletes and expirations. It resumes a broken stream automatically, on
// another endpoint if necessary. It runs until the loop exits, ctx ends or a non-retryable error occurs.
// [Config.Timeout] does not limit its duration.
//
// It watches the union of [WithKeys], [WithPrefix] (which may be repeated) and the range from [WithStart] to
// [WithEnd], or all keys if none of them is given. Other options: [WithState], [WithResume], [WithToken],
// [WithKeysOnly], [WithFilter], [WithFields], [WithProgress].
func (c *Client) Watch(ctx context.Context, given ...Option) iter.Seq2[*Change, error] {
	return c.changes(ctx, c.timeoutOf(ctx), given)
}

// changes is Watch for a call with this timeout, which determines how soon the watch leaves a frozen endpoint.
func (c *Client) changes(ctx context.Context, timeout time.Duration, given []Option) iter.Seq2[*Change, error] {
	return func(yield func(*Change, error) bool) {
		watching, err := c.watching(given)
		if err != nil {
			yield(nil, err)
			return
		}
		watching.stalls = c.stallDetector(timeout)
		defer func() { watching.end() }()
		for {
			message, err := watching.next(ctx)
			if err != nil {
				yield(nil, err)
				return
			}
			for _, change := range watching.received(message) {
				// Check for cancellation before each change, because one message may carry many.
				if err := c.mayBegin(ctx); err != nil {
					yield(nil, err)
					return
				}
				if !yield(change, nil) {
					return
				}
			}
		}
	}
}

// watching is the state of a watch. If its stream breaks, it opens another from the last token.
type watching struct {
	client   *Client
	request  *pb.WatchRequest // holds the last token; requests the state until it is complete
	progress bool
	partial  bool            // part of the state has been delivered
	told     map[string]told // the newest change of each key since the last token

	begin   *attempts // the initial attempts; nil once the watch is established
	retries int
	stalls  stallDetector // limits the wait for the first message of each stream

	// The current silence limit. It doubles after each timeout until a token arrives, so that a large message
	// can still pass a slow link.
	silence time.Duration

	stream grpc.ServerStreamingClient[pb.WatchResponse] // nil: to be opened
	end    context.CancelFunc                           // cancels the stream
	timer  *time.Timer                                  // cancels an idle stream
	fresh  bool                                         // the stream has sent nothing yet
	at     place                                        // the stream's target
	sent   *sent
}

type told struct {
	version uint64
	expired bool
}

func (c *Client) watching(given []Option) (*watching, error) {
	o, err := collect(callWatch, given)
	if err != nil {
		return nil, err
	}
	if o.resume != nil {
		if o.token != "" || o.state {
			return nil, invalid(reasonInvalidOption, "WithResume cannot be combined with WithToken or WithState, because it selects one of them")
		}
		o.token, o.state = *o.resume, *o.resume == ""
	}
	if err := checkText(reasonInvalidKey, "a watched key", append(append([]string{o.start, o.end}, o.keys...), o.prefixes...)...); err != nil {
		return nil, err
	}
	if err := checkText(reasonInvalidToken, "the token", o.token); err != nil {
		return nil, err
	}
	return &watching{
		client: c, progress: o.progress, told: make(map[string]told), end: func() {}, silence: c.silence,
		request: &pb.WatchRequest{
			Keys: o.keys, Prefixes: o.prefixes, StartKey: o.start, EndKey: o.end, KeysOnly: o.keysOnly, Token: o.token, State: o.state,
			Filter: o.filter, Fields: o.fields, Heartbeats: true, Queued: o.queued,
		},
		begin: c.attempts(time.Now().Add(watchBegin)),
	}, nil
}

// next waits for the next message, reconnecting as often as necessary.
func (w *watching) next(ctx context.Context) (*pb.WatchResponse, error) {
	for {
		if err := w.client.mayBegin(ctx); err != nil {
			return nil, err
		}
		message, err := w.receive(ctx)
		if err == nil {
			return message, nil
		}
		// A watch never finishes, so a clean end of the stream also requires a reconnect.
		failure := w.client.failureAt(ctx, err, read, w.sent)
		w.end()
		w.stream = nil
		if err := w.failed(ctx, failure); err != nil {
			return nil, err
		}
	}
}

// receive reads one message, opening the stream if necessary.
func (w *watching) receive(ctx context.Context) (*pb.WatchResponse, error) {
	if w.stream == nil {
		return w.open(ctx)
	}

	w.timer.Reset(w.silence)
	defer w.stopTimer()
	return w.stream.Recv()
}

// open opens a stream on the current endpoint, and reads its first message.
func (w *watching) open(ctx context.Context) (message *pb.WatchResponse, err error) {
	ctx, w.end = context.WithCancel(ctx)
	w.at, w.sent, w.fresh = w.client.endpoint(), &sent{}, true
	w.timer = time.AfterFunc(w.silence, w.end)
	defer w.stopTimer()

	err = w.stalls.await(w.end, func() (err error) {
		if w.stream, err = w.at.service.Watch(ctx, w.request, w.sent.option()); err == nil {
			message, err = w.stream.Recv()
		}
		return err
	})
	return message, err
}

// stopTimer stops the silence timer. If the timer has fired, it raises the limit, and the watch gets a new connection.
func (w *watching) stopTimer() {
	if !w.timer.Stop() {
		w.silence = min(2*w.silence, watchSilenceMax)
		w.client.replaceSilentConnections()
	}
}

// received returns the changes in a message that have not been delivered yet.
func (w *watching) received(message *pb.WatchResponse) (changes []*Change) {
	switch {
	case message.GetToken() == "" && len(message.GetEvents()) == 0 && !message.GetReset_():
		return nil // A heartbeat.
	case message.GetToken() != "":
		w.silence = w.client.silence
	}
	if !w.fresh {
		// Only a second message resets the backoff, because even a stream that keeps breaking sends its first.
		w.retries = 0
	}
	if message.GetReset_() || w.fresh && w.partial {
		// Drop the old token: another node might still accept it and would then not send the state.
		w.request.Token, w.request.State = "", true
		clear(w.told)
		changes = append(changes, &Change{Kind: ChangeReset})
	}
	w.begin, w.fresh, w.partial = nil, false, w.request.State
	for i, event := range message.GetEvents() {
		item, kind := event.GetItem(), changeKinds[event.GetKind()]
		now := told{item.GetVersion(), kind == ChangeExpired}
		if before, ok := w.told[item.GetKey()]; ok && !now.after(before) {
			continue
		}
		w.told[item.GetKey()] = now
		change := &Change{Kind: kind, Key: item.GetKey(), Version: now.version, Token: w.request.Token}
		if kind == ChangePut {
			change.Entry = entryOf(item)
		}
		if i == len(message.GetEvents())-1 && message.GetToken() != "" {
			change.Token = message.GetToken()
		}
		changes = append(changes, change)
	}
	if message.GetToken() != "" {
		w.request.Token, w.request.State, w.partial = message.GetToken(), false, false
		clear(w.told)
		if w.progress {
			changes = append(changes, &Change{Kind: ChangeProgress, Token: message.GetToken()})
		}
	}
	return changes
}

// after reports whether t is a later change to the key than before.
func (t told) after(before told) bool {
	return t.version > before.version || t.version == before.version && t.expired && !before.expired
}

// failed records a stream error and waits until the next attempt is due. If there will be no further attempt,
// it returns the final error.
//
// A watch starts with the limited retries of a normal call, so that a wrong endpoint is noticed. Once
// established, it retries indefinitely.
func (w *watching) failed(ctx context.Context, failure *Error) error {
	if w.begin != nil {
		return w.begin.failed(ctx, w.at, failure)
	}
	w.client.failedAt(w.at, failure)
	// If ctx is still live, the deadline came from a proxy, so retry.
	if !failure.retryable() && (failure.cause != nil || failure.Code != codes.DeadlineExceeded) {
		return failure
	}
	wait := w.client.random(min(waitMax, waitFirst<<w.retries))
	w.retries = min(w.retries+1, doublingsMax)
	w.client.pause(ctx, max(wait, failure.retryAfter))
	return nil
}
