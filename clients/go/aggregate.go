package kvstore

import (
	"cmp"
	"context"
	"encoding/json"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// AggregateGroup has the totals of the documents that share a value.
type AggregateGroup struct {
	_ struct{} // prevents unkeyed literals, so that fields can be added

	// Value is the part at [WithGroupBy]. It is nil for the documents that lack the part, and without that option.
	Value json.RawMessage
	// Count is the number of documents.
	Count int
	// Fields has the totals of each requested JSON Pointer.
	Fields map[string]FieldTotals
}

// FieldTotals has the totals of one field. The numbers are decimal text, because a float64 would round them.
type FieldTotals struct {
	_ struct{} // prevents unkeyed literals, so that fields can be added

	// Count is the number of values in the totals.
	Count int
	// Skipped is the number of documents in which the field is missing or not a number (with [WithAsTime]: not a time).
	Skipped int
	// Sum is exact. It is empty for times.
	Sum json.Number
	// Average has up to 34 significant digits. It is empty for times, and if Count is 0.
	Average json.Number
	// Min and Max are JSON numbers, or JSON strings for times. They are nil if Count is 0.
	Min, Max json.RawMessage
}

// WithGroupBy returns one group for each value at this JSON Pointer, in the order of the values. For Aggregate.
func WithGroupBy(pointer string) Option {
	return Option{"WithGroupBy", callAggregate, func(o *options) error {
		o.groupBy = &pointer
		return checkText(reasonInvalidPointer, "the pointer", pointer)
	}}
}

// Aggregate counts the selected documents, and totals the parts at up to eight JSON Pointers. Without [WithGroupBy],
// it returns exactly one group.
// Options: those of Count, [WithGroupBy], [WithIgnoreCase], [WithAsTime] and [WithIndex].
func (c *Client) Aggregate(ctx context.Context, fields []string, given ...Option) ([]*AggregateGroup, error) {
	o, err := rangeOptions(callAggregate, given)
	if err = cmp.Or(err, checkText(reasonInvalidPointer, "the pointer", fields...)); err != nil {
		return nil, err
	}

	request := &pb.AggregateRequest{
		StartKey: o.start, EndKey: o.end, Filter: o.filter, Membership: o.membership, Fields: fields, GroupBy: o.groupBy,
		Consistency: o.consistency, IgnoreCase: o.ignoreCase, AsTime: o.asTime, Index: o.index,
	}
	if o.prefix != nil {
		request.Prefix = *o.prefix
	}

	for {
		page, err := invoke(ctx, c, read, request, stubs.Aggregate)
		if err != nil {
			return nil, err
		}
		if request.PageToken = page.GetNextPageToken(); request.PageToken == "" {
			return groupsOf(page), nil
		}
	}
}

func groupsOf(page *pb.AggregateResponse) []*AggregateGroup {
	groups := make([]*AggregateGroup, len(page.GetGroups()))
	for i, group := range page.GetGroups() {
		fields := make(map[string]FieldTotals, len(group.GetFields()))
		for _, totals := range group.GetFields() {
			fields[totals.GetPointer()] = FieldTotals{
				Count: int(totals.GetCount()), Skipped: int(totals.GetSkipped()),
				Sum: json.Number(totals.GetSum()), Average: json.Number(totals.GetAverage()),
				Min: optionalJSON(totals.Min), Max: optionalJSON(totals.Max),
			}
		}

		groups[i] = &AggregateGroup{Value: optionalJSON(group.Value), Count: int(group.GetCount()), Fields: fields}
	}
	return groups
}

func optionalJSON(text *string) json.RawMessage {
	if text == nil {
		return nil
	}
	return json.RawMessage(*text)
}
