package kvstore

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// IndexDefinition defines a secondary index.
type IndexDefinition struct {
	// Name has 1 to 64 ASCII letters, digits, "-" or "_", and does not start with "-".
	Name string
	// Prefix selects the keys that the index covers. If it is empty, the index covers all keys.
	Prefix string
	// Fields are one to four JSON Pointers or results of [Descending], [NoCase] and [Each].
	Fields []string
	// Segments, if not 0, partitions the index by this many leading key segments. The index then serves only ranges
	// within one partition.
	Segments uint32
	// Delimiter is the character that ends a segment, "/" by default. It needs Segments or [WithPattern].
	Delimiter string
}

// IndexInfo is a secondary index with the progress of its build, its size and its use. Only [Client.ListIndexes] reports
// SizeBytes, Reads and LastRead. Each is nil or the zero time if it is unknown, or if the user may not see it.
type IndexInfo struct {
	IndexDefinition
	// Ready is true if every shard has reported that its build is complete.
	Ready bool
	// Shards is the number of shards, of which ShardsReady have completed the build, and ShardsUnavailable did not
	// respond.
	Shards, ShardsReady, ShardsUnavailable int
	// DocumentsBackfilled is the number of existing documents that the build has indexed.
	DocumentsBackfilled uint64
	// Pattern is the argument of [WithPattern], or empty. Prefix is then the text before the first wildcard.
	Pattern string
	// SizeBytes is the estimated size of the index, for one replica of each shard.
	SizeBytes *uint64
	// Reads is the number of pages that the index has served, on all nodes since each node started.
	Reads *uint64
	// LastRead is the time of the last of those reads.
	LastRead time.Time
}

// WithoutWait returns while the index is still building. For CreateIndex.
func WithoutWait() Option {
	return option("WithoutWait", callCreateIndex, func(o *options) { o.noWait = true })
}

// WithPattern indexes the keys that start with this pattern, in which a segment "*" stands for any one segment, as in
// "tenants/*/orders/". The index serves ranges within one matching prefix. It excludes the definition's Prefix and
// Segments. For CreateIndex.
func WithPattern(pattern string) Option {
	return Option{"WithPattern", callCreateIndex, func(o *options) error {
		o.pattern = pattern
		return checkPattern(pattern)
	}}
}

func checkPattern(pattern string) error {
	if pattern == "" {
		return invalid(reasonInvalidRequest, "the pattern is empty; it needs a wildcard, as in tenants/*/orders/")
	}
	return checkText(reasonInvalidRequest, "the pattern", pattern)
}

// CreateIndex creates a secondary index and waits until it is ready. Only ctx limits the wait, and the build continues
// after ctx ends. It needs the admin permission. Options: [WithPattern] and [WithoutWait].
//
// Repeating the call is not an error, but a different definition with the same name is. The server's warning about a
// probable mistake, such as a "*" in the prefix, is logged with slog.
func (c *Client) CreateIndex(ctx context.Context, definition IndexDefinition, given ...Option) (*IndexInfo, error) {
	o, err := collect(callCreateIndex, given)
	err = cmp.Or(
		err,
		checkText(reasonInvalidRequest, "the index definition", definition.Name, definition.Prefix, definition.Delimiter),
		checkText(reasonInvalidPointer, "the pointer", definition.Fields...),
	)
	if err != nil {
		return nil, err
	}

	request := &pb.CreateIndexRequest{
		Name: definition.Name, Prefix: definition.Prefix, Fields: definition.Fields,
		Segments: definition.Segments, Delimiter: definition.Delimiter, Pattern: o.pattern,
	}
	response, err := invoke(ctx, c, write, request, stubs.CreateIndex)
	if err != nil {
		return nil, err
	}

	if warning := response.GetWarning(); warning != "" {
		slog.WarnContext(ctx, "kvstore: "+warning, "index", definition.Name)
	}

	if index := response.GetIndex(); o.noWait || index.GetReady() {
		return indexInfoOf(index), nil
	}
	return awaitBuild(ctx, c, "index", definition.Name, c.ListIndexes)
}

// ListIndexes returns the indexes that the user can query, in name order.
func (c *Client) ListIndexes(ctx context.Context) ([]*IndexInfo, error) {
	response, err := invoke(ctx, c, read, &pb.ListIndexesRequest{}, stubs.ListIndexes)
	if err != nil {
		return nil, err
	}

	indexes := make([]*IndexInfo, len(response.GetIndexes()))
	for i, index := range response.GetIndexes() {
		indexes[i] = indexInfoOf(index)
	}
	return indexes, nil
}

// DropIndex drops an index or cancels its build, and reports whether the index existed. It needs the admin permission.
func (c *Client) DropIndex(ctx context.Context, name string) (bool, error) {
	if err := checkText(reasonInvalidRequest, "the index name", name); err != nil {
		return false, err
	}

	response, err := invoke(ctx, c, write, &pb.DropIndexRequest{Name: name}, stubs.DropIndex)
	return response.GetDropped(), err
}

func indexInfoOf(index *pb.Index) *IndexInfo {
	info := &IndexInfo{
		IndexDefinition: IndexDefinition{
			Name: index.GetName(), Prefix: index.GetPrefix(), Fields: index.GetFields(),
			Segments: index.GetSegments(), Delimiter: index.GetDelimiter(),
		},
		Ready: index.GetReady(), Shards: int(index.GetShards()), ShardsReady: int(index.GetShardsReady()),
		ShardsUnavailable: int(index.GetShardsUnavailable()), DocumentsBackfilled: index.GetDocumentsBackfilled(),
		Pattern: index.GetPattern(),
	}
	if index != nil {
		info.SizeBytes, info.Reads = index.SizeBytes, index.Reads
		if index.LastReadMs != nil {
			info.LastRead = time.UnixMilli(int64(*index.LastReadMs))
		}
	}
	return info
}
