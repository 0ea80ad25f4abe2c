package kvstore

import (
	"context"
	"regexp"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

var sequencedID = regexp.MustCompile(`^kvseq\.([0-9a-f]{32})\.([1-9][0-9]*)$`)

func TestSlotIsReusedOnlyAfterARecentSuccess(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, network *memoryNetwork) {
		server, log := loggingFake()
		client := network.connect(Config{Timeout: time.Second / 2}, server.startIn(network))
		ctx := context.Background()
		session, err := client.Session(ctx)
		if err != nil {
			t.Fatal(err)
		}

		put := func(key string) func() { return func() { _, _ = client.Put(ctx, key, 1) } }
		previous := ""
		for _, step := range []struct {
			name   string
			write  func()
			number string
		}{
			{"the first put", put("a"), "1"},
			{"a delete", func() { _, _ = client.Delete(ctx, "a") }, "2"},
			{"a put in a session", func() { _, _ = session.Put(ctx, "a", 1).Wait(ctx) }, "3"},
			{"a rejected put", put("mismatch"), "4"},
			{"a put that times out", put("silent"), "1"},
			{"a rejected put in a session", func() { _, _ = session.Put(ctx, "mismatch", 1).Wait(ctx) }, "1"},
			{"the put after it", put("a"), "1"},
			{"a put at the age limit", func() { time.Sleep(slotKept); put("a")() }, "2"},
			{"a put after the age limit", func() { time.Sleep(slotKept + 1); put("a")() }, "1"},
		} {
			step.write()
			id := log.last().requestID()
			parts := sequencedID.FindStringSubmatch(id)
			if parts == nil || parts[2] != step.number || (parts[1] == previous) == (step.number == "1") {
				t.Fatalf("%s has the id %q after the slot %q, want the number %s", step.name, id, previous, step.number)
			}
			previous = parts[1]
		}
	})
}

func TestSlotHasOneCallAtATime(t *testing.T) {
	var pool slotPool
	pool.observeHeaders(metadata.Pairs(sequencesKey, "1"))
	first, second := pool.assignID(&pb.PutRequest{}), pool.assignID(&pb.PutRequest{})
	if first.prefix == second.prefix {
		t.Fatal("concurrent calls share a slot")
	}

	pool.release(second, nil)
	pool.release(first, nil)
	if pool.assignID(&pb.PutRequest{}) != first || pool.assignID(&pb.PutRequest{}) != second {
		t.Fatal("the slot that was released last was not taken first")
	}
}

func TestIDsAreSequencedOnlyIfTheLatestStreamOffersIt(t *testing.T) {
	var pool slotPool
	for _, headers := range []metadata.MD{{}, metadata.Pairs(sequencesKey, "1"), {}} {
		pool.observeHeaders(headers)
		generated, given := &pb.DeleteRequest{}, &pb.DeleteRequest{RequestId: new("mine")}
		pool.assignID(generated)
		pool.assignID(given)

		id := generated.GetRequestId()
		if len(id) < 32 || strings.HasPrefix(id, "kvseq.") != (len(headers) > 0) || given.GetRequestId() != "mine" {
			t.Errorf("after the headers %v, the ids are %q and %q", headers, id, given.GetRequestId())
		}
	}
}
