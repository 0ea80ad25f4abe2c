package kvstore

import (
	"math/bits"
	"strconv"
	"time"

	"github.com/cespare/xxhash/v2"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// ring maps keys to shards, and shards to nodes. It does not change once the router has installed it.
type ring struct {
	epoch   string
	groups  *pb.KeyGroups // nil if whole keys are hashed
	shards  []placement
	members map[string]*member // by address; nil if the client does not connect to the node
	learned time.Time
}

// placement has the addresses of one shard's nodes.
type placement struct {
	leader   string   // empty if unknown
	replicas []string // the replicas that are up, including the leader
}

// parseRing returns nil if the response is not a valid ring.
func parseRing(response *pb.GetRingResponse) *ring {
	nodes, placements, groups := response.GetNodes(), response.GetPlacements(), response.GetKeyGroups()
	if len(placements) == 0 || uint64(len(placements)) != uint64(response.GetShards()) {
		return nil
	}
	if groups != nil && (len(groups.GetDelimiter()) != 1 || groups.GetSegments() == 0) {
		return nil
	}
	shards := make([]placement, len(placements))
	for _, given := range placements {
		if uint64(given.GetShard()) >= uint64(len(shards)) {
			return nil
		}
		shard := &shards[given.GetShard()]
		if given.Leader != nil {
			if uint64(given.GetLeader()) >= uint64(len(nodes)) {
				return nil
			}
			shard.leader = nodes[given.GetLeader()].GetAddress()
		}
		for _, index := range given.GetReplicas() {
			if uint64(index) >= uint64(len(nodes)) {
				return nil
			}
			if nodes[index].GetUp() {
				shard.replicas = append(shard.replicas, nodes[index].GetAddress())
			}
		}
	}
	return &ring{epoch: strconv.FormatUint(response.GetEpoch(), 10), groups: groups, shards: shards}
}

// addresses returns the nodes of all shards, with duplicates. Leaders come first, because connections are limited.
func (r *ring) addresses() []string {
	var leaders, replicas []string
	for _, shard := range r.shards {
		leaders, replicas = append(leaders, shard.leader), append(replicas, shard.replicas...)
	}
	return append(leaders, replicas...)
}

// healthy returns the node at an address, or nil if that node is not usable.
func (r *ring) healthy(address string) *member {
	if member := r.members[address]; member != nil && member.ready.Load() {
		return member
	}
	return nil
}

// keyGroup returns the part of a key that is hashed: its leading segments, or the whole key if it has no more.
func keyGroup(key string, rule *pb.KeyGroups) string {
	for i, left := 0, rule.GetSegments(); i < len(key) && left > 0; i++ {
		if key[i] == rule.GetDelimiter()[0] {
			if left--; left == 0 {
				return key[:i]
			}
		}
	}
	return key
}

// shardOf returns the key's shard. Shards are equal slices of the hash space.
func shardOf(key string, shards int) int {
	shard, _ := bits.Mul64(xxhash.Sum64String(key), uint64(shards))
	return int(shard)
}
