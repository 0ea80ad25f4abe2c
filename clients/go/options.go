package kvstore

import (
	"math"
	"time"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// Option configures one call. Each option documents the methods that accept it. Other methods return an
// error, so that no option is silently ignored. The query methods also accept the options of Range or Count, as each
// method documents.
type Option struct {
	name  string
	calls calls
	set   func(*options) error
}

// calls is a set of methods.
type calls uint64

const (
	callPut calls = 1 << iota
	callGet
	callDelete
	callBatchPut
	callBatchGet
	callRange
	callScan
	callSession
	callTxn
	callOpPut
	callWatch
	callDeleteRange
	callTouch
	callPatch
	callOpPatch
	callOpAdd
	callCount
	callListFolder
	callGrantLease
	callGetLease
	callListLeases
	callLock
	callCampaign
	callCache
	callQuery
	callQueryPage
	callQueryCount
	callExplain
	callCreateIndex
	callEnableHistory
	callHistory
	callRollback
	callApplyRollback
	callAggregate
	callEnableHistoryPattern
	callRangeAt
	callPurgeHistoryPrefix
	callEnqueue
	callOpEnqueue
	callClaimJobs
	callRenewClaims
	callWork
	callCreateFeed
	callReadFeed
	callConsume

	writes  = callPut | callDelete | callBatchPut | callTxn | callTouch | callPatch | callGrantLease | callRollback | callEnqueue
	reads   = callGet | callBatchGet | ranges | counts
	ranges  = callRange | callScan | callListFolder | queries
	queries = callQuery | callQueryPage | callExplain
	counts  = callCount | callQueryCount | callAggregate
	bounds  = ranges | callWatch | callDeleteRange | counts

	policyChanges     = callEnableHistory | callEnableHistoryPattern
	conditionalWrites = callPut | callDelete | callTouch | callPatch | callRollback
	commentedWrites   = callPut | callDelete | callBatchPut | callTxn | callPatch | callDeleteRange | callRollback | callApplyRollback
)

var callNames = map[calls]string{
	callPut: "Put", callGet: "Get", callDelete: "Delete", callBatchPut: "BatchPut", callBatchGet: "BatchGet",
	callRange: "Range", callScan: "Scan", callSession: "Session", callTxn: "Txn", callOpPut: "OpPut",
	callWatch: "Watch", callDeleteRange: "DeleteRange", callTouch: "Touch or Persist", callPatch: "Patch",
	callOpPatch: "OpPatch", callOpAdd: "OpAdd", callCount: "Count", callListFolder: "ListFolder",
	callGrantLease: "GrantLease", callGetLease: "GetLease", callListLeases: "ListLeases", callLock: "Lock",
	callCampaign: "Campaign", callCache: "Cache", callQuery: "Query", callQueryPage: "QueryPage",
	callQueryCount: "QueryCount", callExplain: "Explain", callCreateIndex: "CreateIndex",
	callEnableHistory: "EnableHistory", callHistory: "History or HistoryPrefix", callRollback: "Rollback",
	callApplyRollback: "ApplyRollback", callAggregate: "Aggregate", callEnableHistoryPattern: "EnableHistoryPattern",
	callRangeAt: "RangeAt", callPurgeHistoryPrefix: "PurgeHistoryPrefix", callEnqueue: "Enqueue", callOpEnqueue: "OpEnqueue",
	callClaimJobs: "ClaimJobs", callRenewClaims: "RenewClaims", callWork: "Work", callCreateFeed: "CreateFeed",
	callReadFeed: "ReadFeed", callConsume: "Consume",
}

type options struct {
	ttl              *uint32
	ifVersion        *uint64
	unchanged        *Entry
	requestID        *string
	consistency      Consistency
	prefix           *string
	start, end       string
	starts           []string // every value given, to detect conflicts
	ends             []string
	limit            *uint64
	pageSize         *uint32
	reverse          bool
	keysOnly         bool
	all              bool
	perShard         bool
	window           int
	conditions       []*pb.Condition
	unchangedEntries map[string]*Entry // those of the Unchanged conditions, by key
	operations       []Operation
	otherwise        []Operation
	keys             []string
	prefixes         []string // for Watch, which takes several
	token            string
	state            bool
	resume           *string
	queued           bool
	progress         bool

	keepTTL      bool
	ifExists     bool
	lease        *uint64
	attachedKeys bool
	create       bool
	pointer      *string
	filter       []*pb.FieldTest
	fields       []string
	delimiter    string
	holder       any
	maxKeys      int
	maxBytes     int
	onChange     func(*Cache, CacheChange) error
	accepts      func(*Entry) bool

	membership []*pb.MembershipTest
	orderBy    *string
	sort       []string
	ignoreCase []string
	asTime     []string
	groupBy    *string
	pattern    string
	index      string
	noWait     bool

	comment         *string
	versions        *uint32
	keepSeconds     *uint32
	graceSeconds    uint32
	sinceMs         *uint64
	deletedOnly     bool
	skipUnreachable bool

	delaySeconds   uint32
	maxDeliveries  *uint32
	backoffSeconds *uint32
	waitSeconds    *uint32
	concurrency    int
	feedBytes      *uint64
	user           string
}

// WithTTL makes the written keys expire after ttl, which must be positive and is rounded up to whole seconds.
// For Put, PutText, PutRaw, BatchPut, BatchPutText, OpPut, OpPutText, OpPutRaw, OpAdd and Rollback. For Lock,
// TryLock, Campaign and Consume, it sets the TTL of the lease. For ClaimJobs, RenewClaims and Work, it sets the TTL
// of the claims.
func WithTTL(ttl time.Duration) Option {
	const keys = callPut | callBatchPut | callOpPut | callOpAdd | callRollback
	const holders = callLock | callCampaign | callConsume | callClaimJobs | callRenewClaims | callWork
	return Option{"WithTTL", keys | holders, func(o *options) error {
		seconds, err := ttlSeconds(ttl)
		o.ttl = &seconds
		return err
	}}
}

func ttlSeconds(ttl time.Duration) (uint32, error) {
	if ttl <= 0 || ttl > math.MaxUint32*time.Second {
		return 0, invalid(reasonInvalidTTL, "the ttl is %v; it must be above 0 and at most %d seconds", ttl, uint32(math.MaxUint32))
	}
	return uint32((ttl + time.Second - 1) / time.Second), nil
}

// secondsOption rounds a duration, which may be 0, up to whole seconds.
func secondsOption(name string, calls calls, duration time.Duration, set func(*options, uint32)) Option {
	return Option{name, calls, func(o *options) error {
		seconds, err := ttlSeconds(duration)
		if err != nil && duration != 0 {
			return invalid(reasonInvalidOption, "%s is %v; it must be from 0 to %d seconds", name, duration, uint32(math.MaxUint32))
		}

		set(o, seconds)
		return nil
	}}
}

// WithKeepTTL keeps the key's current TTL or lease. If the key is missing, the call fails with [ErrKeyNotFound]. It
// excludes [WithTTL] and [WithLease]. For Put, OpPut and their variants.
func WithKeepTTL() Option {
	return option("WithKeepTTL", callPut|callOpPut, func(o *options) { o.keepTTL = true })
}

// WithIfExists writes only if the key exists. Otherwise the call fails with [ErrKeyNotFound]. For Put, PutText
// and PutRaw.
func WithIfExists() Option {
	return option("WithIfExists", callPut, func(o *options) { o.ifExists = true })
}

// WithIfVersion writes only if the key has this version; 0 means only if the key does not exist. Otherwise
// the call fails with [ErrVersionMismatch]. For Put, PutText, PutRaw, Delete, Touch, Persist, Patch and Rollback.
func WithIfVersion(version uint64) Option {
	return option("WithIfVersion", conditionalWrites, func(o *options) { o.ifVersion, o.unchanged = &version, nil })
}

// WithRequestID sets the write's idempotency key, 1 to 64 bytes. Retries with the same id within 10 minutes
// are applied only once. By default, each call generates its own id. For all writes of keys except DeleteRange and
// Transact, and for GrantLease and Enqueue.
func WithRequestID(id string) Option {
	return option("WithRequestID", writes, func(o *options) { o.requestID = &id })
}

// WithPerShard makes a batch atomic per shard only, which is faster for bulk loading. After a failure, some
// shards may have stored their keys. For BatchPut and BatchPutText.
func WithPerShard() Option {
	return option("WithPerShard", callBatchPut, func(o *options) { o.perShard = true })
}

// Consistency is the consistency level of a read.
type Consistency = pb.Consistency

const (
	// Linearizable sees every write that was acknowledged before the read began. The default.
	Linearizable = pb.Consistency_CONSISTENCY_LINEARIZABLE
	// Snapshot is linearizable and reads one point in time, across all keys of a BatchGet and all pages of a
	// Range. Scan reads one point in time by default.
	Snapshot = pb.Consistency_CONSISTENCY_SNAPSHOT
	// Stale reads from any replica, so the result may be out of date.
	Stale = pb.Consistency_CONSISTENCY_STALE
	// Lease reads from the leader under its leader lease. It is rejected unless the operator has enabled lease reads.
	Lease = pb.Consistency_CONSISTENCY_LEASE
)

// WithConsistency sets the consistency level. For all reads.
func WithConsistency(consistency Consistency) Option {
	return option("WithConsistency", reads, func(o *options) { o.consistency = consistency })
}

// WithPrefix restricts Range, Scan, ListFolder, Count and DeleteRange to keys with this prefix, in addition to any
// bounds. If it is repeated, the last prefix applies. For Watch, each use adds a prefix to the watched keys.
func WithPrefix(prefix string) Option {
	return option("WithPrefix", bounds, func(o *options) { o.prefix, o.prefixes = &prefix, append(o.prefixes, prefix) })
}

// WithStart sets the inclusive start of the range. For Range, RangeAt, Scan, ListFolder, Count, Watch and DeleteRange.
func WithStart(key string) Option {
	return option("WithStart", bounds|callRangeAt, func(o *options) { o.start, o.starts = key, append(o.starts, key) })
}

// WithEnd sets the exclusive end of the range; empty means no upper bound. For Range, RangeAt, Scan, ListFolder,
// Count, Watch and DeleteRange.
func WithEnd(key string) Option {
	return option("WithEnd", bounds|callRangeAt, func(o *options) { o.end, o.ends = key, append(o.ends, key) })
}

// WithLimit sets the maximum number of entries, at least 1. For Range, Scan and ListFolder. For ClaimJobs, it
// sets the maximum number of jobs, from 1 (the default) to 100.
func WithLimit(entries uint64) Option {
	return option("WithLimit", ranges|callClaimJobs, func(o *options) { o.limit = &entries })
}

// WithPageSize sets the number of entries per page, from 1 to the server's maximum (10,000 by default).
// Without it, the server's default applies (1,000). For Range, ListFolder, Query, Explain and ListLeases, and
// for History, HistoryPrefix and RangeAt, whose maximum is 1,000 and whose default is 100.
func WithPageSize(entries uint32) Option {
	const paged = callRange | callListFolder | callQuery | callExplain | callListLeases | callHistory | callRangeAt
	return option("WithPageSize", paged, func(o *options) { o.pageSize = &entries })
}

// WithReverse returns keys in descending order. For Range, Scan and ListFolder.
func WithReverse() Option {
	return option("WithReverse", ranges, func(o *options) { o.reverse = true })
}

// WithKeysOnly omits the values. For Range, RangeAt, Scan, ListFolder, Watch, History and HistoryPrefix.
func WithKeysOnly() Option {
	return option("WithKeysOnly", ranges|callWatch|callHistory|callRangeAt, func(o *options) { o.keysOnly = true })
}

// WithAll confirms a range that extends to the first or the last key of the store. A prefix or bound that is set
// still applies. For DeleteRange and PurgeHistoryPrefix.
func WithAll() Option {
	return option("WithAll", callDeleteRange|callPurgeHistoryPrefix, func(o *options) { o.all = true })
}

// WithKeys watches these keys. For Watch.
func WithKeys(keys ...string) Option {
	return option("WithKeys", callWatch, func(o *options) { o.keys = append(o.keys, keys...) })
}

// WithToken resumes after a [Change] from an earlier watch of the same keys. An empty token starts from now.
// For Watch.
func WithToken(token string) Option {
	return option("WithToken", callWatch, func(o *options) { o.token = token })
}

// WithResume continues after a saved [Change.Token], or starts with the current state if saved is empty. It excludes
// [WithToken] and [WithState]. For Watch.
func WithResume(saved string) Option {
	return option("WithResume", callWatch, func(o *options) { o.resume = &saved })
}

// WithState first sends the current state of the keys as puts. It cannot be combined with a token. For Watch.
// For CreateFeed, the feed delivers the current state first, and after each reset.
func WithState() Option {
	return option("WithState", callWatch|callCreateFeed, func(o *options) { o.state = true })
}

// WithProgress also yields a [ChangeProgress] when the initial state is complete and for each new token. For
// Watch.
func WithProgress() Option {
	return option("WithProgress", callWatch, func(o *options) { o.progress = true })
}

// WithWindow limits the number of operations in flight. The default is 512. For Session.
func WithWindow(operations int) Option {
	return Option{"WithWindow", callSession, func(o *options) error {
		if operations < 1 {
			return invalid(reasonInvalidOption, "the window is %d operations; it must be at least 1", operations)
		}
		o.window = operations
		return nil
	}}
}

func option(name string, calls calls, set func(*options)) Option {
	return Option{name, calls, func(o *options) error { set(o); return nil }}
}

// collect applies the given options and rejects those that call does not accept.
func collect(call calls, given []Option) (options, error) {
	defaults := options{window: defaultWindow, maxKeys: defaultCacheKeys, maxBytes: defaultCacheBytes}
	if len(given) == 0 {
		return defaults, nil // Unlike the copy below, this needs no heap allocation.
	}

	o := defaults
	for _, option := range given {
		if option.calls&call == 0 {
			return o, invalid(reasonInvalidOption, "%s does not apply to %s", option.name, callNames[call])
		}
		if err := option.set(&o); err != nil {
			return o, err
		}
	}
	return o, nil
}
