package kvstore

import (
	"crypto/rand"
	"encoding/hex"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/metadata"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

const (
	// The response header of a stream whose cluster accepts sequenced request ids.
	sequencesKey = "kvstore-sequences"
	// An older slot is dropped, so that the copies of a process from a virtual machine's snapshot share no slots.
	slotKept = 10 * time.Second
)

// slotPool generates the request ids of puts and deletes. A sequenced id is cheaper than a random one, because a shard
// stores only the latest result of each slot. See "Request ids" in clients/SPECIFICATION.md.
type slotPool struct {
	isEnabled atomic.Bool

	mutex sync.Mutex // guards free
	free  []*slot    // in the order of release
}

// slot is a sequence of request ids, which one call uses at a time.
type slot struct {
	prefix string
	number uint64
	taken  time.Time // by the wall clock, because the monotonic clock may stop while a machine is suspended
}

func newRequestID() string {
	var id [16]byte
	rand.Read(id[:])
	return hex.EncodeToString(id[:])
}

// observeHeaders takes the response headers of a stream.
func (p *slotPool) observeHeaders(headers metadata.MD) {
	p.isEnabled.Store(len(headers[sequencesKey]) > 0)
}

// assignID sets the request id of a put or delete that has none. It returns the id's slot, or else nil.
func (p *slotPool) assignID(request any) *slot {
	var id **string
	switch request := request.(type) {
	case *pb.PutRequest:
		id = &request.RequestId
	case *pb.DeleteRequest:
		id = &request.RequestId
	}
	if id == nil || *id != nil {
		return nil
	}
	if !p.isEnabled.Load() {
		*id = new(newRequestID())
		return nil
	}

	now := time.Now().Round(0)
	taken := p.pop(now)
	if taken == nil {
		taken = &slot{prefix: "kvseq." + newRequestID() + "."}
	}
	taken.number++
	taken.taken = now

	var digits [20]byte
	*id = new(taken.prefix + string(strconv.AppendUint(digits[:0], taken.number, 10)))
	return taken
}

// pop removes and returns the last released slot that is not too old, or else nil.
func (p *slotPool) pop(now time.Time) *slot {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	for last := len(p.free) - 1; last >= 0; last-- {
		candidate := p.free[last]
		p.free[last], p.free = nil, p.free[:last]
		if now.Sub(candidate.taken).Abs() <= slotKept {
			return candidate
		}
	}
	return nil
}

// release frees a call's slot, which may be nil. After an error, it drops the slot instead, because the next number would
// invalidate the id of a write that may still be pending.
func (p *slotPool) release(taken *slot, err error) {
	if taken == nil || err != nil {
		return
	}
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.free = append(p.free, taken)
}
