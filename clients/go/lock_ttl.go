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

// newHolderLease grants the lease of a lock's holder or a feed's consumer. A ttl of 0 selects the default lock TTL.
func (c *Client) newHolderLease(ctx context.Context, ttl time.Duration) (*LeaseHandle, error) {
	// Single calls get the client's timeout, so that a frozen node cannot use up a long wait.
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()

	if err := c.learnLockTTL(ctx); err != nil {
		return nil, err
	}
	return c.NewLease(ctx, cmp.Or(ttl, c.defaultLockTTL()))
}

// learnLockTTL fetches the default lock TTL, unless a GetRing response has already provided it. It has the retries of a
// read, and also fails over from a frozen node.
func (c *Client) learnLockTTL(ctx context.Context) error {
	if c.knowsLockTTL() {
		return nil
	}

	stalls := c.stallDetector(c.timeoutOf(ctx))
	_, err := invoke(ctx, c, read, &pb.GetRingRequest{}, func(
		service stubs, ctx context.Context, _ *pb.GetRingRequest, options ...grpc.CallOption,
	) (ring *pb.GetRingResponse, err error) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()

		err = stalls.await(cancel, func() (err error) {
			ring, err = c.getRing(ctx, service, options...)
			return err
		})
		return ring, err
	})
	return err
}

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
		ttl = lockTTLMin
	}
	c.advertisedLockTTL.Store(int64(ttl))
	return ring, nil
}

func (c *Client) knowsLockTTL() bool { return c.defaultLockTTL() != 0 }

// defaultLockTTL returns the TTL of a lock without WithTTL. It is known after learnLockTTL.
func (c *Client) defaultLockTTL() time.Duration {
	return time.Duration(c.advertisedLockTTL.Load())
}
