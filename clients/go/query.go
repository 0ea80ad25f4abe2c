package kvstore

import (
	"cmp"
	"context"
	"iter"
	"math"
	"reflect"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// MembershipTest is a test for membership in an array, for [WithMembership]. A missing part and a raw value fail it.
type MembershipTest struct {
	message *pb.MembershipTest
	err     error // why it cannot be sent
}

// Contains holds if the part is an array with an element that equals value.
func (f Field) Contains(value any) MembershipTest {
	text, err := encodePartial(value)
	return f.membership(&pb.MembershipTest{Test: &pb.MembershipTest_Contains{Contains: text}}, err)
}

// OneOf holds if the part equals an element of values, which must encode as a JSON array, such as
// []string{"open", "paid"}. A nil slice is an empty array.
func (f Field) OneOf(values any) MembershipTest {
	text, err := arrayOperand(values)
	return f.membership(&pb.MembershipTest{Test: &pb.MembershipTest_OneOf{OneOf: text}}, err)
}

// ContainsAny holds if the part is an array that shares an element with values, which are as in [Field.OneOf].
func (f Field) ContainsAny(values any) MembershipTest {
	text, err := arrayOperand(values)
	return f.membership(&pb.MembershipTest{Test: &pb.MembershipTest_ContainsAny{ContainsAny: text}}, err)
}

func arrayOperand(values any) (string, error) {
	if list := reflect.ValueOf(values); list.Kind() == reflect.Slice && list.IsNil() {
		return "[]", nil
	}
	return encodePartial(values)
}

func (f Field) membership(message *pb.MembershipTest, err error) MembershipTest {
	message.Pointer = string(f)
	return MembershipTest{message, cmp.Or(err, checkText(reasonInvalidPointer, "the pointer", message.Pointer))}
}

// WithMembership selects the documents that pass all tests, in addition to those of [WithFilter]. It may be repeated.
// For Range, Scan, Count, Query, QueryPage, QueryCount, Explain and Aggregate.
func WithMembership(tests ...MembershipTest) Option {
	return Option{"WithMembership", callRange | callScan | queries | counts, func(o *options) error {
		for _, test := range tests {
			if test.err != nil {
				return test.err
			}
			o.membership = append(o.membership, test.message)
		}
		return nil
	}}
}

// WithOrderBy orders the documents by the part at this JSON Pointer, and then by key. For Query, QueryPage,
// QueryCount and Explain.
//
// Without a suitable index, the call fails with FailedPrecondition, and [Error.Metadata] has the "command" that creates
// the index, or the name of the "index" that is still building.
func WithOrderBy(pointer string) Option {
	return Option{"WithOrderBy", queries | callQueryCount, func(o *options) error {
		o.orderBy = &pointer
		return checkText(reasonInvalidPointer, "the pointer", pointer)
	}}
}

// WithSort is like [WithOrderBy], which it excludes, but orders by up to four fields. Each is a JSON Pointer or a result
// of [Descending]. Ties are in key order, in the direction of the last field.
func WithSort(fields ...string) Option {
	return Option{"WithSort", queries | callQueryCount, func(o *options) error {
		o.sort = fields
		return checkText(reasonInvalidPointer, "the sort field", fields...)
	}}
}

// WithIgnoreCase makes the tests and the ordering compare the strings at these JSON Pointers case-folded. It may be
// repeated. For Query, QueryPage, QueryCount, Explain and Aggregate.
func WithIgnoreCase(pointers ...string) Option {
	return Option{"WithIgnoreCase", queries | callQueryCount | callAggregate, func(o *options) error {
		o.ignoreCase = append(o.ignoreCase, pointers...)
		return checkText(reasonInvalidPointer, "the pointer", pointers...)
	}}
}

// WithAsTime treats the RFC 3339 strings at these JSON Pointers as instants in the ordering, in totals and in the choice of
// an index; see [Time]. It may be repeated. For Query, QueryPage, QueryCount, Explain and Aggregate.
func WithAsTime(pointers ...string) Option {
	return Option{"WithAsTime", queries | callQueryCount | callAggregate, func(o *options) error {
		o.asTime = append(o.asTime, pointers...)
		return checkText(reasonInvalidPointer, "the pointer", pointers...)
	}}
}

// WithIndex uses this index instead of the planner's choice. The call fails if the index cannot serve the query.
// For Query, QueryPage, QueryCount, Explain and Aggregate.
func WithIndex(name string) Option {
	return Option{"WithIndex", queries | callQueryCount | callAggregate, func(o *options) error {
		o.index = name
		return checkText(reasonInvalidRequest, "the index name", name)
	}}
}

// WithPageToken continues after an earlier page of the same query. An empty token selects the first page. For
// QueryPage.
func WithPageToken(token string) Option {
	return Option{"WithPageToken", callQueryPage, func(o *options) error {
		o.token = token
		return checkText(reasonInvalidPageToken, "the page token", token)
	}}
}

// Page is the result of [Client.QueryPage].
type Page struct {
	// Entries may be empty although another page follows.
	Entries []*Entry
	// NextPageToken is the argument of [WithPageToken] for the next page. It is empty on the last page.
	NextPageToken string
}

// QueryPlan describes how the first page of a query was read.
type QueryPlan struct {
	// Indexes are the names of the indexes that were used.
	Indexes []string
	// ShardsRead is the number of shards that were read.
	ShardsRead int
	// ShardsScanned is the number of those shards that scanned the key range instead of using an index.
	ShardsScanned int
	// ScanReason explains why a shard used no index. It is empty if ShardsScanned is 0.
	ScanReason string
	// RowsExamined is the number of documents that were read to produce the page.
	RowsExamined int
	// RowsReturned is the number of entries in the page.
	RowsReturned int
	// EntriesExamined is the number of index entries that were read, including the planner's probes.
	EntriesExamined int
	// RowsSkipped is the number of deleted, expired or overwritten rows that were skipped.
	RowsSkipped int
	// Advice is the command that creates an index for this query. It is empty if no further index would help.
	Advice string
}

// Query is like Range, but can also order by fields.
// Options: those of Range, [WithOrderBy], [WithSort], [WithIgnoreCase], [WithAsTime] and [WithIndex].
func (c *Client) Query(ctx context.Context, given ...Option) iter.Seq2[*Entry, error] {
	return func(yield func(*Entry, error) bool) {
		o, err := rangeOptions(callQuery, given)
		if err != nil {
			yield(nil, err)
			return
		}

		queryPager(ctx, c, o).yieldAll(ctx, c, yield)
	}
}

// queryPager returns a pager over Query calls.
func queryPager(ctx context.Context, c *Client, o options) *pager[Entry] {
	request := queryRequest(o)
	return newPager(o, func(limit *uint32, token string) ([]*Entry, string, error) {
		request.Limit, request.PageToken = limit, token
		page, err := invoke(ctx, c, read, request, stubs.Query)
		return entriesOf(page.GetItems()), page.GetNextPageToken(), err
	})
}

// QueryPage reads one page of a query, of at most [WithLimit] entries. Options: [WithPageToken], and those of Query
// except [WithPageSize].
func (c *Client) QueryPage(ctx context.Context, given ...Option) (*Page, error) {
	o, err := rangeOptions(callQueryPage, given)
	if err != nil {
		return nil, err
	}

	request := queryRequest(o)
	if o.limit != nil {
		if *o.limit > math.MaxUint32 {
			return nil, invalid(reasonInvalidLimit, "the limit is %d, which exceeds every page size; use Query to read all pages", *o.limit)
		}
		limit := uint32(*o.limit)
		request.Limit = &limit
	}

	page, err := invoke(ctx, c, read, request, stubs.Query)
	if err != nil {
		return nil, err
	}
	return &Page{Entries: entriesOf(page.GetItems()), NextPageToken: page.GetNextPageToken()}, nil
}

// Explain reads the first page of a query, and returns how the page was read. Options: those of Query.
func (c *Client) Explain(ctx context.Context, given ...Option) (*QueryPlan, error) {
	o, err := rangeOptions(callExplain, given)
	if err != nil {
		return nil, err
	}

	request := queryRequest(o)
	request.Limit, request.Explain = pageLimit(o.limit, o.pageSize), true
	page, err := invoke(ctx, c, read, request, stubs.Query)
	if err != nil {
		return nil, err
	}

	plan := page.GetPlan()
	return &QueryPlan{
		Indexes: plan.GetIndexes(), ShardsRead: int(plan.GetShardsRead()), ShardsScanned: int(plan.GetShardsScanned()),
		ScanReason: plan.GetScanReason(), RowsExamined: int(plan.GetRowsExamined()), RowsReturned: len(page.GetItems()),
		EntriesExamined: int(plan.GetEntriesExamined()), RowsSkipped: int(plan.GetRowsSkipped()), Advice: plan.GetAdvice(),
	}, nil
}

// QueryCount returns the number of entries that Query would return.
// Options: those of Count, [WithOrderBy], [WithSort], [WithIgnoreCase], [WithAsTime] and [WithIndex].
func (c *Client) QueryCount(ctx context.Context, given ...Option) (int, error) {
	o, err := rangeOptions(callQueryCount, given)
	if err != nil {
		return 0, err
	}
	return countByQuery(ctx, c, o)
}

func countByQuery(ctx context.Context, c *Client, o options) (int, error) {
	request := queryRequest(o)
	request.CountOnly = true
	return sumPages(func(token string) (*pb.QueryResponse, error) {
		request.PageToken = token
		return invoke(ctx, c, read, request, stubs.Query)
	})
}

func queryRequest(o options) *pb.QueryRequest {
	request := &pb.QueryRequest{
		StartKey: o.start, EndKey: o.end, Filter: o.filter, Membership: o.membership, OrderBy: o.orderBy, Reverse: o.reverse,
		PageToken: o.token, Consistency: o.consistency, KeysOnly: o.keysOnly, Fields: o.fields,
		Sort: o.sort, IgnoreCase: o.ignoreCase, AsTime: o.asTime, Index: o.index,
	}
	if o.prefix != nil {
		request.Prefix = *o.prefix
	}
	return request
}
