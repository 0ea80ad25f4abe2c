// Package tracing tests the README's OpenTelemetry hook. It is a module of its own, so that the client does not depend on
// OpenTelemetry.
package tracing

import (
	"context"
	"fmt"
	"maps"
	"net"
	"os"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"

	kvstore "github.com/kvstore/kvstore/clients/go"
	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

func traceCalls(tracer trace.Tracer) kvstore.CallHook {
	return func(ctx context.Context, method string) (kvstore.TraceContext, func(error)) {
		ctx, span := tracer.Start(ctx, "kvstore "+method, trace.WithSpanKind(trace.SpanKindClient))
		headers := propagation.MapCarrier{}
		propagation.TraceContext{}.Inject(ctx, headers)

		return kvstore.TraceContext{Parent: headers["traceparent"], State: headers["tracestate"]}, func(err error) {
			if err != nil {
				span.SetStatus(codes.Error, err.Error())
			}
			span.End()
		}
	}
}

func TestHookIsThatOfTheReadme(t *testing.T) {
	hook := regexp.MustCompile(`(?ms)^func traceCalls.*?^}`)
	var texts []string
	for _, path := range []string{"tracing_test.go", "../../README.md"} {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		texts = append(texts, hook.FindString(string(text)))
	}
	if !strings.Contains(texts[0], "span.End()") || texts[0] != texts[1] {
		t.Errorf("the README has:\n%s", texts[1])
	}
}

// node serves only streams, and counts the trace contexts of their calls.
type node struct {
	pb.UnimplementedPipelineServiceServer
	mutex   sync.Mutex
	parents map[string]int
}

func (n *node) Multiplex(stream grpc.BidiStreamingServer[pb.PipelineRequest, pb.PipelineResponse]) error {
	_ = stream.SendHeader(nil)
	for index := uint32(0); ; {
		message, err := stream.Recv()
		if err != nil {
			return nil
		}

		response := &pb.PipelineResponse{}
		n.mutex.Lock()
		for _, call := range message.GetCalls() {
			n.parents[call.GetTraceparent()]++
			response.Results = append(response.Results, &pb.PipelinedResult{Index: index, Outcome: &pb.PipelinedResult_Response{}})
			index++
		}
		n.mutex.Unlock()
		_ = stream.Send(response)
	}
}

func TestConcurrentCallsHaveSpansThatReachTheNodeOnTheStream(t *testing.T) {
	const calls = 50
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server, node := grpc.NewServer(), &node{parents: map[string]int{}}
	pb.RegisterPipelineServiceServer(server, node)
	go func() { _ = server.Serve(listener) }()
	defer server.Stop()

	recorder := tracetest.NewSpanRecorder()
	tracer := sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(recorder)).Tracer("test")
	client, err := kvstore.New(kvstore.Config{Endpoints: []string{"http://" + listener.Addr().String()}, Timeout: time.Minute, Hook: traceCalls(tracer)})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	ctx, parent := tracer.Start(t.Context(), "parent")
	var callers sync.WaitGroup
	for i := range calls {
		callers.Go(func() {
			if _, err := client.Put(ctx, fmt.Sprint(i), i); err != nil {
				t.Error(err)
			}
		})
	}
	callers.Wait()

	want := map[string]int{}
	for _, span := range recorder.Ended() {
		if span.Name() != "kvstore Put" || !span.Parent().Equal(parent.SpanContext()) {
			t.Errorf("the span %q has the parent %v", span.Name(), span.Parent().SpanID())
		}
		id := span.SpanContext()
		want[fmt.Sprintf("00-%s-%s-%s", id.TraceID(), id.SpanID(), id.TraceFlags())]++
	}

	node.mutex.Lock()
	defer node.mutex.Unlock()
	if len(want) != calls || !maps.Equal(node.parents, want) {
		t.Errorf("%d calls have the spans %v, and the node received %v", calls, want, node.parents)
	}
}
