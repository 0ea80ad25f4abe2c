package differential

import (
	"context"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

// A watchStream is a pair of Watch streams that receive the same requests.
type watchStream struct {
	s       *session
	sides   [2]*watchSide
	watches []*watch
	close   context.CancelFunc
}

type watch struct {
	id      int64
	request *pb.WatchCreateRequest
	// The comparison covers the events up to this revision, which must have an event for the watch.
	last int64
}

// A watchSide separates one server's events from its other responses, because their interleaving and batching are arbitrary.
type watchSide struct {
	name   string
	stream pb.Watch_WatchClient
	// events has an entry for each watch that was created.
	events map[int64][]*mvccpb.Event
	// incomplete holds the watches whose last response was a fragment.
	incomplete map[int64]bool
	fragments  int
	control    []*pb.WatchResponse
}

func (s *session) isCompacted(start int64) bool {
	return start > 0 && start < s.compacted
}

func (s *session) openWatchStream() *watchStream {
	ctx, cancel := context.WithCancel(s.t.Context())
	w := &watchStream{s: s, close: cancel}
	for i, connection := range s.connections {
		stream, err := pb.NewWatchClient(connection).Watch(ctx)
		if err != nil {
			s.t.Fatalf("%s: %v", serverNames[i], err)
		}
		w.sides[i] = &watchSide{
			name: serverNames[i], stream: stream, events: map[int64][]*mvccpb.Event{}, incomplete: map[int64]bool{},
		}
	}
	return w
}

// create returns nil if etcd rejects or cancels the watch.
func (w *watchStream) create(request *pb.WatchCreateRequest) *watch {
	w.send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: request}})
	responses := w.compareNext("watch creation", request)
	if responses[0].WatchId != responses[1].WatchId || responses[0].Canceled != responses[1].Canceled {
		w.s.t.Fatalf("the watches diverged at %s", describe(request))
	}
	if responses[0].Canceled {
		return nil
	}

	if w.s.isCompacted(request.StartRevision) {
		// etcd leaves this response's revision at zero, which no client can use.
		responses := w.next(request)
		responses[1].Header = responses[0].Header
		w.s.compare("compacted watch", request, [2]outcome{{response: responses[0]}, {response: responses[1]}})
		return nil
	}

	created := &watch{id: responses[0].WatchId, request: request}
	w.watches = append(w.watches, created)
	return created
}

// finish compares the events of all watches. Over gRPC, it also requests progress and cancels the watches.
func (w *watchStream) finish() {
	for _, watch := range w.watches {
		for _, side := range w.sides {
			for lastRevision(side.events[watch.id]) < watch.last || side.incomplete[watch.id] {
				w.receive(side, watch.request)
			}
		}
	}

	if !w.s.overGateway && len(w.watches) > 0 {
		// All events precede the progress response, so the comparison can extend to the current revision.
		progress := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}
		w.send(progress)
		current := w.compareNext("watch progress", progress)[0].Header.Revision
		for _, watch := range w.watches {
			watch.last = current
		}
	}
	for _, watch := range w.watches {
		w.compareEvents(watch)
	}

	if !w.s.overGateway {
		// An unknown id gets no response. If it did, that response would be compared with the next one.
		w.send(cancelRequest(424242))
		for _, watch := range w.watches {
			w.send(cancelRequest(watch.id))
			w.compareNext("watch cancellation", cancelRequest(watch.id))
		}
	}
}

func cancelRequest(id int64) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id}}}
}

// compareEvents reports the first event that differs.
func (w *watchStream) compareEvents(watch *watch) {
	var events [2][]*mvccpb.Event
	for i, side := range w.sides {
		events[i] = slices.DeleteFunc(side.events[watch.id], func(e *mvccpb.Event) bool { return e.Kv.ModRevision > watch.last })
	}

	for position := range max(len(events[0]), len(events[1])) {
		var outcomes [2]outcome
		for i := range events {
			event := &mvccpb.Event{}
			if position < len(events[i]) {
				event = events[i][position]
			}
			outcomes[i].response = event
		}

		// If one transaction puts and then deletes a key, the delete's prev_kv is that put. etcd reports the preceding revision.
		want := outcomes[0].response.(*mvccpb.Event)
		got := outcomes[1].response.(*mvccpb.Event)
		if got.Type == mvccpb.Event_DELETE && got.PrevKv.GetModRevision() == got.Kv.GetModRevision() {
			got.PrevKv = want.PrevKv
		}
		if !w.s.compare("watch event", watch.request, outcomes) {
			return
		}
	}
}

func (w *watchStream) send(request *pb.WatchRequest) {
	for _, side := range w.sides {
		if err := side.stream.Send(request); err != nil {
			w.s.t.Fatalf("%s did not accept %s: %v", side.name, describe(request), err)
		}
	}
}

// next returns each server's next response without events.
func (w *watchStream) next(cause proto.Message) (responses [2]*pb.WatchResponse) {
	for i, side := range w.sides {
		for len(side.control) == 0 {
			w.receive(side, cause)
		}
		responses[i] = side.control[0]
		side.control = side.control[1:]
	}
	return responses
}

func (w *watchStream) compareNext(what string, cause proto.Message) [2]*pb.WatchResponse {
	responses := w.next(cause)
	w.s.compare(what, cause, [2]outcome{{response: responses[0]}, {response: responses[1]}})
	return responses
}

// receive reads one response, and checks the rules for batching that clients rely on.
func (w *watchStream) receive(side *watchSide, cause proto.Message) {
	t := w.s.t
	timer := time.AfterFunc(requestTimeout, w.close)
	response, err := side.stream.Recv()
	timer.Stop()
	if err != nil {
		t.Fatalf("%s failed or timed out with responses to %s outstanding: %v\nunread responses: %v", side.name, describe(cause), err, side.control)
	}

	id := response.WatchId
	if len(response.Events) == 0 {
		if response.Created && !response.Canceled {
			side.events[id] = nil
		}
		side.control = append(side.control, response)
		return
	}

	earlier, created := side.events[id]
	switch {
	case !created || response.Created || response.Canceled:
		t.Errorf("%s sent events outside a watch's lifetime: %s", side.name, describe(response))
	case response.Events[0].Kv.ModRevision <= lastRevision(earlier) && !side.incomplete[id]:
		t.Errorf("%s divided or repeated a revision: %s", side.name, describe(response))
	case response.Header.GetRevision() < lastRevision(response.Events):
		t.Errorf("%s sent events from after the header's revision: %s", side.name, describe(response))
	}

	side.events[id] = append(earlier, response.Events...)
	side.incomplete[id] = response.Fragment
	if response.Fragment {
		side.fragments++
	}
}

func lastRevision(events []*mvccpb.Event) int64 {
	if len(events) == 0 {
		return 0
	}
	return events[len(events)-1].Kv.ModRevision
}
