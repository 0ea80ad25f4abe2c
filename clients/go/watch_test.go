package kvstore

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

var eventKinds = map[byte]pb.EventKind{
	'=': pb.EventKind_EVENT_KIND_PUT, '-': pb.EventKind_EVENT_KIND_DELETED, '~': pb.EventKind_EVENT_KIND_EXPIRED,
}

// message builds a response from events written as "a=1 a~1 a-2": key, event type, version.
func message(events, token string) *pb.WatchResponse {
	made := &pb.WatchResponse{Token: token}
	for event := range strings.FieldsSeq(events) {
		item := item(event[:1])
		_, _ = fmt.Sscan(event[2:], &item.Version)
		made.Events = append(made.Events, &pb.Event{Kind: eventKinds[event[1]], Item: item})
	}
	return made
}

func reset(message *pb.WatchResponse) *pb.WatchResponse {
	message.Reset_ = true
	return message
}

// broken is a stream that sends messages and then ends.
type broken struct {
	messages []*pb.WatchResponse
	end      error
}

var (
	refused = broken{end: refusal(codes.PermissionDenied, "NOT_ALLOWED")}
	gone    = status.Error(codes.Unavailable, "gone")
)

// watched serves the streams in order, and records the requests.
func watched(t *testing.T, streams ...broken) (*fake, *[]*pb.WatchRequest) {
	t.Helper()
	var requests []*pb.WatchRequest
	return (&fake{onWatch: func(request *pb.WatchRequest, stream grpc.ServerStreamingServer[pb.WatchResponse]) error {
		next := streams[min(len(requests), len(streams)-1)]
		requests = append(requests, request)
		for _, message := range next.messages {
			if err := stream.Send(message); err != nil {
				return err
			}
		}
		return next.end
	}}).start(t), &requests
}

// toldBy reads until the watch ends.
func toldBy(changes iter.Seq2[*Change, error]) (string, error) {
	var all []string
	signs := map[ChangeKind]string{ChangePut: "=", ChangeDeleted: "-", ChangeExpired: "~"}
	for change, err := range changes {
		if err != nil {
			return strings.Join(all, " "), err
		}
		if sign := signs[change.Kind]; sign != "" {
			all = append(all, fmt.Sprint(change.Key, sign, change.Version))
		} else {
			all = append(all, string(change.Kind))
		}
	}
	return strings.Join(all, " "), nil
}

func TestWatchGoesOnWhereItBroke(t *testing.T) {
	for name, c := range map[string]struct {
		options []Option
		streams []broken
		want    string
		tokens  string
	}{
		"behind its token": {
			streams: []broken{{[]*pb.WatchResponse{message("", "t0"), message("a=1", "t1")}, gone}, {[]*pb.WatchResponse{message("a=2", "t2")}, gone}},
			want:    "a=1 a=2", tokens: "[ t1 t2]",
		},
		"after a good end": {
			streams: []broken{{[]*pb.WatchResponse{message("a=1", "t1")}, nil}, {[]*pb.WatchResponse{message("a=2", "t2")}, nil}},
			want:    "a=1 a=2", tokens: "[ t1 t2]",
		},
		"after the deadline of a proxy": {
			streams: []broken{{[]*pb.WatchResponse{message("a=1", "t1")}, status.Error(codes.DeadlineExceeded, "proxy")}},
			want:    "a=1", tokens: "[ t1]",
		},
		"without repeating changes": {
			streams: []broken{
				{[]*pb.WatchResponse{message("", "t0"), message("a=1 b=2 b~2", "")}, gone},
				{[]*pb.WatchResponse{message("a=1 b=2 b~2 a-3 b=4", "t1")}, gone},
			},
			want: "a=1 b=2 b~2 a-3 b=4", tokens: "[ t0 t1]",
		},
		"with the whole state": {
			options: []Option{WithState()},
			streams: []broken{{[]*pb.WatchResponse{message("a=1", "")}, gone}, {[]*pb.WatchResponse{message("b=2", ""), message("c=3", "t1")}, gone}},
			want:    "a=1 reset b=2 c=3", tokens: "[state state t1]",
		},
		"with the whole state after a reset": {
			streams: []broken{
				{[]*pb.WatchResponse{message("a=9", "t0"), reset(message("b=2", ""))}, gone},
				{[]*pb.WatchResponse{message("a=1", "t1")}, gone},
			},
			want: "a=9 reset b=2 reset a=1", tokens: "[ state t1]",
		},
		"with progress": {
			options: []Option{WithProgress()},
			streams: []broken{{[]*pb.WatchResponse{message("", "t0"), message("a=1", ""), message("a=2", "t1")}, gone}},
			want:    "progress a=1 a=2 progress", tokens: "[ t1]",
		},
	} {
		t.Run(name, func(t *testing.T) {
			server, requests := watched(t, append(c.streams, refused)...)
			client, _ := connect(t, Config{}, server)
			all, err := toldBy(client.Watch(context.Background(), c.options...))
			mustBe(t, err, ErrPermissionDenied)
			var tokens []string
			for _, request := range *requests {
				if request.GetState() {
					request.Token += "state"
				}
				tokens = append(tokens, request.GetToken())
			}
			if all != c.want || fmt.Sprint(tokens) != c.tokens {
				t.Fatalf("told %q after %v, want %q after %v", all, tokens, c.want, c.tokens)
			}
		})
	}
}

func TestWatchSendsWhatItsOptionsSay(t *testing.T) {
	server, requests := watched(t, refused)
	client, _ := connect(t, Config{}, server)
	_, err := toldBy(client.Watch(context.Background(), WithKeys("k", "l"), WithPrefix("p/"), WithPrefix("q/"), WithStart("a"), WithEnd("b"),
		WithToken("t"), WithState(), WithKeysOnly()))
	mustBe(t, err, ErrPermissionDenied)
	want := &pb.WatchRequest{
		Keys: []string{"k", "l"}, Prefixes: []string{"p/", "q/"}, StartKey: "a", EndKey: "b", Token: "t", State: true, KeysOnly: true,
		Heartbeats: true,
	}
	if !proto.Equal((*requests)[0], want) {
		t.Fatalf("sent %v, want %v", (*requests)[0], want)
	}
	for _, wrong := range []Option{WithKeys("\xff"), WithPrefix("\xff"), WithToken("\xff"), WithLimit(1)} {
		_, err := toldBy(client.Watch(context.Background(), wrong))
		mustBe(t, err, ErrInvalidArgument)
	}
}

func TestChangeHasItsEntryAndAToken(t *testing.T) {
	server, _ := watched(t, broken{[]*pb.WatchResponse{message("", "t0"), message("a=1 a-3", "t1")}, gone}, refused)
	client, _ := connect(t, Config{}, server)
	var changes []*Change
	for change := range client.Watch(context.Background()) {
		changes = append(changes, change)
	}
	put, deleted := changes[0], changes[1]
	if put.Entry == nil || put.Entry.Text != "1" || put.Token != "t0" || deleted.Entry != nil || deleted.Token != "t1" {
		t.Fatalf("told %+v and %+v", put, deleted)
	}
}

func TestMirrorFollowsAllChanges(t *testing.T) {
	server, _ := watched(t, broken{[]*pb.WatchResponse{message("a=1 b=2 c=3 a-4 b~2", "t1"), reset(message("d=1 e=1", "t2"))}, gone}, refused)
	client, _ := connect(t, Config{}, server)
	mirror, seen := map[string]*Entry{}, []string{}
	for change, err := range client.Watch(context.Background()) {
		if err != nil {
			break
		}
		change.ApplyTo(mirror)
		seen = append(seen, strings.Join(slices.Sorted(maps.Keys(mirror)), ""))
	}
	if fmt.Sprint(seen) != "[a ab abc bc c  d de]" {
		t.Fatalf("the mirror had %v", seen)
	}
}

func TestWatchMovesToTheNextEndpoint(t *testing.T) {
	first, _ := watched(t, broken{[]*pb.WatchResponse{message("a=1", "t1")}, gone})
	second, requests := watched(t, refused)
	client, _ := connect(t, Config{}, first, second)
	all, err := toldBy(client.Watch(context.Background()))
	if mustBe(t, err, ErrPermissionDenied); all != "a=1" || (*requests)[0].GetToken() != "t1" {
		t.Fatalf("told %q, then asked for %v", all, *requests)
	}
}

func TestWatchWaitsLongerEachTime(t *testing.T) {
	streams := []broken{{[]*pb.WatchResponse{message("", "t0")}, gone}}
	for range 20 {
		streams = append(streams, broken{end: noLeader})
	}
	held := broken{[]*pb.WatchResponse{message("", "t1"), message("", "t2")}, gone}
	server, _ := watched(t, append(streams, held, refused)...)
	client, waits := connect(t, Config{}, server)
	_, err := toldBy(client.Watch(context.Background()))
	mustBe(t, err, ErrPermissionDenied)
	bounds, _ := waits.all()
	if len(bounds) != 22 || bounds[0] != waitFirst || bounds[1] != 2*waitFirst || bounds[20] != waitMax || bounds[21] != waitFirst {
		t.Fatalf("waited up to %v", bounds)
	}
}

func TestWatchWithoutAnyNodeEndsSoon(t *testing.T) {
	client, err := New(Config{Endpoints: []string{unusedAddress(t)}})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	_, err = toldBy(client.Watch(context.Background()))
	if !mustBe(t, err, ErrUnavailable).unsent {
		t.Fatalf("something was sent: %v", err)
	}
}

// waiting sends a token and a change, then blocks until the client disconnects.
func waiting(ended chan struct{}) *fake {
	return &fake{onWatch: func(_ *pb.WatchRequest, stream grpc.ServerStreamingServer[pb.WatchResponse]) error {
		_ = stream.Send(message("a=1", "t0"))
		<-stream.Context().Done()
		ended <- struct{}{}
		return nil
	}}
}

func TestWatchEndsWithItsLoopContextOrClient(t *testing.T) {
	for name, end := range map[string]func(context.CancelFunc, *Client) error{
		"loop":    nil,
		"context": func(cancel context.CancelFunc, _ *Client) error { cancel(); return context.Canceled },
		"client":  func(_ context.CancelFunc, client *Client) error { _ = client.Close(); return ErrClosed },
	} {
		t.Run(name, func(t *testing.T) {
			ended := make(chan struct{}, 1)
			client, _ := connect(t, Config{}, waiting(ended).start(t))
			ctx, cancel := context.WithCancel(context.Background())
			defer cancel()
			var want error
			for _, err := range client.Watch(ctx) {
				if end == nil {
					break
				}
				if err != nil {
					if !errors.Is(err, want) {
						t.Fatalf("ended with %v, want %v", err, want)
					}
					break
				}
				want = end(cancel, client)
			}
			<-ended
		})
	}
}

func TestWatchLeavesASilentNode(t *testing.T) {
	for _, messages := range [][]*pb.WatchResponse{nil, {message("", ""), message("", "t0")}} {
		silent := &fake{onWatch: func(_ *pb.WatchRequest, stream grpc.ServerStreamingServer[pb.WatchResponse]) error {
			for _, message := range messages {
				_ = stream.Send(message)
			}
			<-stream.Context().Done()
			return nil
		}}
		second, _ := watched(t, refused)
		client, _ := connect(t, Config{}, silent.start(t), second)
		client.silence = 200 * time.Millisecond
		ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
		_, err := toldBy(client.Watch(ctx))
		cancel()
		mustBe(t, err, ErrPermissionDenied)
	}
}

func TestResumeSelectsTheTokenOrTheState(t *testing.T) {
	client := connectWithRing(t, &fake{})
	for _, saved := range []string{"", "t"} {
		watch, err := client.watching([]Option{WithResume(saved)})
		if err != nil || watch.request.Token != saved || watch.request.State != (saved == "") {
			t.Errorf("%q: got %v, %v", saved, watch, err)
		}
		mustBe(t, errorOf(client.watching([]Option{WithResume(saved), WithState()})), ErrInvalidArgument)
		mustBe(t, errorOf(client.watching([]Option{WithToken("t"), WithResume(saved)})), ErrInvalidArgument)
	}
}
