package differential

import (
	"bytes"
	"math"
	"math/rand/v2"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// etcd sorts up to 12 elements with a stable algorithm. With more keys, the order of ties would be arbitrary.
const keyCount = 12

var (
	keyBytes = []byte{0, 1, '/', 'a', 'a', 'a', 'b', 0x7f, 0x80, 0xc3, 0xff}
	leaseIDs = []int64{1, 2, 0xabc, -1, -77, math.MaxInt64, math.MinInt64}
	// kvstore stores valid JSON as JSON, and must still return the original bytes.
	values = []string{
		"", "a", "b", "0", "-0", "1.0", "1e400", "null", "true", " 1", "1\n", `""`, `"\u0061\/"`, `"\ud800"`, "{}", "{ }", "[1,\t2]",
		`{"b":1,"a":2}`, `{"a":1,"a":2}`, "\r\n{\"a\" : [ ] } ", "123456789012345678901234567890", `{"a":`, "\xef\xbb\xbf{}",
		"\"\xff\"", "\x00", "é", "k8s\x00\n\x09",
	}
)

// A generator makes random requests over a few keys and leases, so that the requests affect each other.
type generator struct {
	*rand.Rand
	keys [][]byte
	// Random revisions cluster around these two, where the behavior changes.
	current, compacted int64
}

func newGenerator(seed uint64) *generator {
	g := &generator{Rand: rand.New(rand.NewPCG(seed, 0))}
	for len(g.keys) < keyCount {
		key := g.shortBytes()
		if len(g.keys) > 0 && g.percent(40) {
			key = slices.Concat(pick(g, g.keys...), key[:1])
		}
		if !slices.ContainsFunc(g.keys, func(other []byte) bool { return bytes.Equal(key, other) }) {
			g.keys = append(g.keys, key)
		}
	}
	return g
}

func pick[T any](g *generator, choices ...T) T {
	return choices[g.IntN(len(choices))]
}

func (g *generator) percent(chance int) bool {
	return g.IntN(100) < chance
}

// sometimes returns the value with the given chance, and otherwise the zero value.
func sometimes[T any](g *generator, chance int, value T) (result T) {
	if g.percent(chance) {
		return value
	}
	return result
}

func (g *generator) shortBytes() []byte {
	key := make([]byte, 1+g.IntN(3))
	for i := range key {
		key[i] = pick(g, keyBytes...)
	}
	return key
}

func (g *generator) key() []byte {
	return sometimes(g, 99, pick(g, g.keys...))
}

// span returns a single key, a prefix, an open range, or arbitrary bounds that may be reversed.
func (g *generator) span() (key, end []byte) {
	key = g.key()
	switch g.IntN(10) {
	case 0, 1, 2:
		return key, nil
	case 3:
		return everything, everything
	case 4:
		return key, everything
	case 5, 6:
		first := pick(g, g.keys...)[0]
		return []byte{first}, []byte{first + 1}
	case 7:
		return g.shortBytes(), g.shortBytes()
	default:
		return key, g.key()
	}
}

func (g *generator) value() []byte {
	if g.percent(80) {
		return []byte(pick(g, values...))
	}

	value := make([]byte, g.IntN(pick(g, 4, 4, 40, 40, 3000)))
	for i := range value {
		value[i] = byte(g.Uint32())
	}
	return value
}

func (g *generator) lease() int64 {
	return pick(g, leaseIDs...)
}

func (g *generator) revision() int64 {
	switch g.IntN(20) {
	case 0:
		return pick[int64](g, -1, 1, math.MaxInt64, math.MinInt64)
	case 1, 2, 3:
		return g.compacted - 1 + g.Int64N(3)
	case 4, 5, 6, 7:
		return g.current - 2 + g.Int64N(4)
	default:
		return g.compacted + g.Int64N(g.current-g.compacted+1)
	}
}

func (g *generator) rangeRequest() *pb.RangeRequest {
	key, end := g.span()
	return &pb.RangeRequest{
		Key:               key,
		RangeEnd:          end,
		Limit:             sometimes(g, 40, pick[int64](g, 1, 1, 2, 3, 5, 100, -1, math.MaxInt64)),
		Revision:          sometimes(g, 35, g.revision()),
		SortOrder:         sometimes(g, 30, pick[pb.RangeRequest_SortOrder](g, 1, 2)) + sometimes[pb.RangeRequest_SortOrder](g, 1, 7),
		SortTarget:        sometimes(g, 30, pick[pb.RangeRequest_SortTarget](g, 1, 2, 3, 4)) + sometimes[pb.RangeRequest_SortTarget](g, 1, 7),
		Serializable:      g.percent(20),
		KeysOnly:          g.percent(20),
		CountOnly:         g.percent(10),
		MinModRevision:    sometimes(g, 8, g.revision()),
		MaxModRevision:    sometimes(g, 8, g.revision()),
		MinCreateRevision: sometimes(g, 8, g.revision()),
		MaxCreateRevision: sometimes(g, 8, g.revision()),
	}
}

func (g *generator) putRequest() *pb.PutRequest {
	request := &pb.PutRequest{Key: g.key(), PrevKv: g.percent(40), IgnoreValue: g.percent(8), IgnoreLease: g.percent(8)}
	if !request.IgnoreValue || g.percent(10) {
		request.Value = g.value()
	}
	if !request.IgnoreLease || g.percent(30) {
		request.Lease = sometimes(g, 30, g.lease())
	}
	return request
}

func (g *generator) deleteRequest() *pb.DeleteRangeRequest {
	request := &pb.DeleteRangeRequest{Key: g.key(), PrevKv: g.percent(50)}
	if g.percent(35) {
		request.Key, request.RangeEnd = g.span()
	}
	return request
}

func (g *generator) comparison() *pb.Compare {
	c := &pb.Compare{Key: g.key(), Result: pb.Compare_CompareResult(g.IntN(4)), Target: pb.Compare_CompareTarget(g.IntN(5))}
	if g.percent(30) {
		c.Key, c.RangeEnd = g.span()
	}

	// An operand that is missing or belongs to another target counts as zero.
	operand := c.Target
	if g.percent(5) {
		operand = pb.Compare_CompareTarget(g.IntN(6))
	}
	switch operand {
	case pb.Compare_VERSION:
		c.TargetUnion = &pb.Compare_Version{Version: g.Int64N(5) - 1}
	case pb.Compare_CREATE:
		c.TargetUnion = &pb.Compare_CreateRevision{CreateRevision: sometimes(g, 70, g.revision())}
	case pb.Compare_MOD:
		c.TargetUnion = &pb.Compare_ModRevision{ModRevision: sometimes(g, 70, g.revision())}
	case pb.Compare_VALUE:
		c.TargetUnion = &pb.Compare_Value{Value: g.value()}
	case pb.Compare_LEASE:
		c.TargetUnion = &pb.Compare_Lease{Lease: sometimes(g, 60, g.lease())}
	}
	return c
}

func (g *generator) txnRequest() *pb.TxnRequest {
	for {
		request := g.nestedTxn(3)
		if !mayCrashEtcd(request.Success) && !mayCrashEtcd(request.Failure) {
			return request
		}
	}
}

func (g *generator) nestedTxn(depth int) *pb.TxnRequest {
	request := &pb.TxnRequest{}
	for range g.IntN(3) {
		request.Compare = append(request.Compare, g.comparison())
	}
	for range g.IntN(depth + 3) {
		request.Success = append(request.Success, g.operation(depth))
	}
	for range g.IntN(depth + 1) {
		request.Failure = append(request.Failure, g.operation(depth))
	}
	return request
}

func (g *generator) operation(depth int) *pb.RequestOp {
	switch roll := g.IntN(200); {
	case roll == 0:
		return &pb.RequestOp{}
	case roll < 30 && depth > 1:
		return txnOp(g.nestedTxn(depth - 1))
	case roll < 110:
		return putOp(g.putRequest())
	case roll < 135:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: g.deleteRequest()}}
	default:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: g.rangeRequest()}}
	}
}

func putOp(request *pb.PutRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: request}}
}

func txnOp(request *pb.TxnRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: request}}
}

// mayCrashEtcd reports whether a branch may delete a key and then put it with ignore_value or ignore_lease. etcd's check
// for duplicate keys misses open-ended deletes, and etcd panics when such a put finds no key.
func mayCrashEtcd(branch []*pb.RequestOp) bool {
	var deletes []*pb.DeleteRangeRequest
	var visit func(operation *pb.RequestOp) bool
	visit = func(operation *pb.RequestOp) bool {
		if del := operation.GetRequestDeleteRange(); del != nil {
			deletes = append(deletes, del)
		}
		if put := operation.GetRequestPut(); put.GetIgnoreValue() || put.GetIgnoreLease() {
			return slices.ContainsFunc(deletes, func(del *pb.DeleteRangeRequest) bool { return contains(del.Key, del.RangeEnd, put.Key) })
		}
		txn := operation.GetRequestTxn()
		return slices.ContainsFunc(slices.Concat(txn.GetSuccess(), txn.GetFailure()), visit)
	}
	return slices.ContainsFunc(branch, visit)
}

func contains(start, end, key []byte) bool {
	if len(end) == 0 {
		return bytes.Equal(key, start)
	}
	return bytes.Compare(key, start) >= 0 && (bytes.Equal(end, everything) || bytes.Compare(key, end) < 0)
}

func (g *generator) watchRequest() *pb.WatchCreateRequest {
	key, end := g.span()
	request := &pb.WatchCreateRequest{
		Key:           key,
		RangeEnd:      end,
		StartRevision: sometimes(g, 60, min(g.revision(), g.current+3)),
		PrevKv:        g.percent(50),
		Fragment:      g.percent(20),
		WatchId:       sometimes(g, 30, pick[int64](g, 1, 2, 2, 1000, -5, math.MaxInt64)),
	}
	if g.percent(30) {
		request.Filters = append(request.Filters, pick(g, pb.WatchCreateRequest_NOPUT, pb.WatchCreateRequest_NODELETE))
	}
	return request
}
