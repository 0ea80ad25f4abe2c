package kvstore

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

func TestHookRunsOnceAroundEachCall(t *testing.T) {
	server, _ := loggingFake()
	server.onPut = (&putScript{errors: []error{noLeader, nil}}).next
	server.onRange = func(request *pb.RangeRequest) (*pb.RangeResponse, error) {
		if request.GetPageToken() == "" {
			return &pb.RangeResponse{Items: []*pb.Item{item("a")}, NextPageToken: "next"}, nil
		}
		return &pb.RangeResponse{}, nil
	}

	type callerKey struct{}
	var ended []string
	hook := func(ctx context.Context, method string) (TraceContext, func(error)) {
		return TraceContext{}, func(err error) {
			ended = append(ended, fmt.Sprint(ctx.Value(callerKey{}), " ", method, " ", status.Code(err)))
		}
	}
	client, _ := connect(t, Config{Hook: hook}, server.start(t))
	session, err := client.Session(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	ctx := context.WithValue(t.Context(), callerKey{}, "mine")
	_, _ = client.Get(ctx, "missing")
	_, _ = client.Delete(ctx, "mismatch")
	_, _ = client.PutRaw(ctx, "retried", make([]byte, sharedRequestBytesMax))
	for range client.Range(ctx) {
	}
	_, _ = session.Put(ctx, "mismatch", 1).Wait(ctx)
	_ = session.Close()
	_, _ = session.Get(ctx, "a").Wait(ctx)

	want := []string{"mine Get OK", "mine Delete Aborted", "mine Put OK", "mine Range OK", "mine Range OK", "mine Put Aborted", "mine Get Canceled"}
	if !slices.Equal(ended, want) {
		t.Fatalf("got %q, want %q", ended, want)
	}
}

func TestTraceContextReachesTheNodeOnEveryPath(t *testing.T) {
	own := metadata.AppendToOutgoingContext(t.Context(), traceParentKey, "own", traceStateKey, "own=1")
	for name, c := range map[string]struct {
		ctx          context.Context
		hooked, want TraceContext
	}{
		"hook":           {t.Context(), TraceContext{"hook", "hook=1"}, TraceContext{"hook", "hook=1"}},
		"metadata":       {own, TraceContext{}, TraceContext{"own", "own=1"}},
		"both":           {own, TraceContext{Parent: "hook"}, TraceContext{Parent: "hook"}},
		"invalid parent": {t.Context(), TraceContext{"\xff", "hook=1"}, TraceContext{}},
		"long state":     {t.Context(), TraceContext{"hook", strings.Repeat("a", traceHeaderBytesMax+1)}, TraceContext{Parent: "hook"}},
	} {
		var unary TraceContext
		server, log := loggingFake()
		server.onPut = func(ctx context.Context, _ *pb.PutRequest) (*pb.PutResponse, error) {
			headers, _ := metadata.FromIncomingContext(ctx)
			unary = TraceContext{strings.Join(headers[traceParentKey], ","), strings.Join(headers[traceStateKey], ",")}
			return &pb.PutResponse{}, nil
		}
		hook := func(context.Context, string) (TraceContext, func(error)) { return c.hooked, nil }
		client, _ := connect(t, Config{Hook: hook}, server.start(t))
		session, err := client.Session(t.Context())
		if err != nil {
			t.Fatal(err)
		}

		mustGet(t, c.ctx, client, "a")
		_, _ = session.Get(c.ctx, "a").Wait(c.ctx)
		_, _ = client.Put(metadata.AppendToOutgoingContext(c.ctx, "x-caller", "1"), "a", 1)

		got := []TraceContext{unary}
		for _, call := range log.all() {
			got = append(got, TraceContext{call.Traceparent, call.Tracestate})
		}
		if !slices.Equal(got, []TraceContext{c.want, c.want, c.want}) {
			t.Errorf("%s: got %q, want %q three times", name, got, c.want)
		}
	}
}
