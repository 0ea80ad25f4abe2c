package kvstore_test

import (
	"context"
	"encoding/json"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

// index runs a step that manages the index with this name.
func (r *caseRun) index(ctx context.Context, name string, step map[string]any) (map[string]any, error) {
	r.t.Helper()
	switch step["op"] {
	case "create_index":
		definition := kvstore.IndexDefinition{Name: name, Fields: textsOf(step["fields"])}
		definition.Prefix, _ = step["prefix"].(string)
		definition.Delimiter, _ = step["delimiter"].(string)
		if segments, given := step["segments"]; given {
			definition.Segments = uint32(r.unsigned(segments))
		}

		var options []kvstore.Option
		if pattern, given := step["pattern"].(string); given {
			options = append(options, kvstore.WithPattern(pattern))
		}
		index, err := r.client.CreateIndex(ctx, definition, options...)
		return shapeOfIndex(index), err
	case "list_indexes":
		indexes, err := r.client.ListIndexes(ctx)
		for _, index := range indexes {
			if index.Name == name {
				return shapeOfIndexStats(index), nil
			}
		}
		return shapeOfIndex(nil), err
	case "drop_index":
		dropped, err := r.client.DropIndex(ctx, name)
		return map[string]any{"dropped": dropped}, err
	}
	r.t.Fatalf("unknown op %v", step["op"])
	return nil, nil
}

func (r *caseRun) aggregate(ctx context.Context, step map[string]any) (map[string]any, error) {
	pointers := textsOf(step["fields"])
	delete(step, "fields")
	groups, err := r.client.Aggregate(ctx, pointers, r.options(step)...)

	var shapes []any
	for _, group := range groups {
		fields := map[string]any{}
		for pointer, totals := range group.Fields {
			fields[pointer] = map[string]any{
				"count": number(totals.Count), "skipped": number(totals.Skipped), "sum": textOrNil(totals.Sum),
				"minimum": textOrNil(totals.Min), "maximum": textOrNil(totals.Max), "average": textOrNil(totals.Average),
			}
		}
		shapes = append(shapes, map[string]any{"value": textOrNil(group.Value), "count": number(group.Count), "fields": fields})
	}
	return map[string]any{"groups": shapes}, err
}

func textOrNil[T ~string | json.RawMessage](text T) any {
	if len(text) == 0 {
		return nil
	}
	return string(text)
}

func filterOf(test map[string]any) kvstore.Option {
	field := kvstore.Field(test["pointer"].(string))
	if text, given := test["contains"].(string); given {
		return kvstore.WithMembership(field.Contains(json.RawMessage(text)))
	}
	if text, given := test["contains_any"].(string); given {
		return kvstore.WithMembership(field.ContainsAny(json.RawMessage(text)))
	}
	if text, given := test["one_of"].(string); given {
		return kvstore.WithMembership(field.OneOf(json.RawMessage(text)))
	}
	return kvstore.WithFilter(fieldTestOf(test))
}

func shapeOfIndex(index *kvstore.IndexInfo) map[string]any {
	if index == nil {
		return map[string]any{"missing": true}
	}
	return map[string]any{
		"name": index.Name, "prefix": index.Prefix, "fields": untyped(index.Fields), "segments": number(int(index.Segments)),
		"delimiter": index.Delimiter, "ready": index.Ready, "documents_backfilled": number(index.DocumentsBackfilled),
	}
}

func shapeOfIndexStats(stats *kvstore.IndexInfo) map[string]any {
	shape := shapeOfIndex(stats)
	shape["pattern"] = stats.Pattern
	if stats.SizeBytes != nil {
		shape["size_bytes"] = number(*stats.SizeBytes)
	}
	if stats.Reads != nil {
		shape["reads"] = number(*stats.Reads)
	}
	if !stats.LastRead.IsZero() {
		shape["last_read_ms"] = number(uint64(stats.LastRead.UnixMilli()))
	}
	return shape
}

func shapeOfPlan(plan *kvstore.QueryPlan, err error) (map[string]any, error) {
	if err != nil {
		return nil, err
	}
	return map[string]any{
		"indexes": untyped(plan.Indexes), "shards_read": number(plan.ShardsRead), "shards_scanned": number(plan.ShardsScanned),
		"scan_reason": plan.ScanReason, "rows_examined": number(plan.RowsExamined),
		"entries_examined": number(plan.EntriesExamined), "rows_skipped": number(plan.RowsSkipped), "advice": plan.Advice,
	}, nil
}

func untyped(texts []string) (values []any) {
	for _, text := range texts {
		values = append(values, text)
	}
	return values
}

func textsOf(values any) (texts []string) {
	for _, value := range values.([]any) {
		texts = append(texts, value.(string))
	}
	return texts
}
