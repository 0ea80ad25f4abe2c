package kvstore

import (
	"cmp"
	"context"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

const (
	// The GetRing response header with a lock TTL, in seconds, that outlasts a Raft election.
	lockTTLHeader = "kvstore-lock-ttl"
	lockTTLMin    = 10 * time.Second
	lockTTLMax    = time.Hour
)

// getRing makes one GetRing attempt, and records the lock TTL that the node advertises.
func (c *Client) getRing(ctx context.Context, service pb.KvServiceClient, options ...grpc.CallOption) (*pb.GetRingResponse, error) {
	var header metadata.MD
	ring, err := service.GetRing(ctx, &pb.GetRingRequest{}, append(options, grpc.Header(&header))...)
	if err != nil {
		return nil, err
	}

	seconds, err := strconv.ParseUint(strings.Join(header.Get(lockTTLHeader), ","), 10, 32)
	ttl := durationOf(uint32(seconds))
	if err != nil || ttl < lockTTLMin || ttl > lockTTLMax {
		ttl = 0
	}
	c.advertisedLockTTL.Store(int64(ttl))
	return ring, nil
}

// defaultLockTTL returns the TTL of a lock without WithTTL. It is known after the cluster version check.
func (c *Client) defaultLockTTL() time.Duration {
	return cmp.Or(time.Duration(c.advertisedLockTTL.Load()), lockTTLMin)
}
