package kvstore_test

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/genproto/googleapis/rpc/code"
	"google.golang.org/protobuf/encoding/protojson"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

// A case of ../conformance, whose README explains the fields. JSON values are compared as any, with
// numbers as json.Number.

type testCase struct {
	Name    string
	Clients []string
	Steps   []map[string]any
}

// conformanceConfig selects the cluster in KVSTORE_ENDPOINTS, or else the shared server.
func conformanceConfig(t *testing.T) kvstore.Config {
	t.Helper()
	if os.Getenv("KVSTORE_ENDPOINTS") != "" && !testing.Short() {
		return kvstore.Config{}
	}
	return sharedServer(t).Config()
}

func TestConformance(t *testing.T) {
	config := conformanceConfig(t)
	pipelining := os.Getenv("CONFORMANCE_PIPELINING")
	config.WithoutPipelining = pipelining == "off"
	client := newClient(t, config)
	for started := 0; pipelining != "" && started < 12; started++ {
		go func() {
			for err := error(nil); err == nil; {
				_, err = client.Get(context.Background(), "absent")
			}
		}()
	}

	files, err := filepath.Glob("../conformance/*.json")
	if err != nil || len(files) == 0 {
		t.Fatalf("no cases in ../conformance: %v", err)
	}
	for _, file := range files {
		for _, c := range readCases(t, file) {
			t.Run(strings.TrimSuffix(filepath.Base(file), ".json")+"/"+c.Name, func(t *testing.T) {
				if c.Clients != nil && !slices.Contains(c.Clients, "go") {
					t.Skipf("only for %v", c.Clients)
				}
				run := &caseRun{t: t, client: client, prefix: "p" + randomHex(), kept: map[string]any{}}
				for number, step := range c.Steps {
					run.step(number+1, step)
				}
			})
		}
	}
}

func readCases(t *testing.T, file string) (cases []testCase) {
	t.Helper()
	content, err := os.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	defer content.Close()
	decoder := json.NewDecoder(content)
	decoder.UseNumber()
	if err := decoder.Decode(&cases); err != nil {
		t.Fatalf("%s: %v", file, err)
	}
	return cases
}

func randomHex() string {
	var id [8]byte
	_, _ = rand.Read(id[:])
	return hex.EncodeToString(id[:])
}

// caseRun is one run of one case.
type caseRun struct {
	t      *testing.T
	client *kvstore.Client
	prefix string
	kept   map[string]any
}

func (r *caseRun) step(number int, step map[string]any) {
	r.t.Helper()
	arguments := r.expand(step).(map[string]any)
	where := fmt.Sprintf("step %d, %s", number, arguments["op"])
	got, err := r.do(arguments)
	if want, given := arguments["error"].(map[string]any); given {
		failure, ok := errors.AsType[*kvstore.Error](err)
		if !ok {
			r.t.Fatalf("%s: got %s, %v; want the error %v", where, shown(got), err, want)
		}
		names, _ := want["has_metadata"].([]any)
		for _, name := range names {
			if failure.Metadata[name.(string)] == "" {
				r.t.Fatalf("%s: failed with %v and the metadata %v; want %s", where, err, failure.Metadata, name)
			}
		}
		delete(want, "has_metadata")
		if have := (map[string]any{"code": code.Code(failure.Code).String(), "reason": failure.Reason}); !reflect.DeepEqual(have, want) {
			r.t.Fatalf("%s: failed with %v; want %v", where, err, want)
		}
		return
	}
	if err != nil {
		r.t.Fatalf("%s: %v", where, err)
	}
	if want, given := arguments["expect"]; given {
		r.compare(want, got, where)
	}
}

var (
	repeat  = regexp.MustCompile(`(?s)^\$REPEAT\((.*),(\d+)\)$`)
	entries = regexp.MustCompile(`(?s)^\$ENTRIES\(([^,]*),(\d+),(.*)\)$`)
)

// expand substitutes $P, $REPEAT and $ENTRIES.
func (r *caseRun) expand(value any) any {
	switch value := value.(type) {
	case map[string]any:
		expanded := make(map[string]any, len(value))
		for name, each := range value {
			expanded[r.expand(name).(string)] = r.expand(each)
		}
		return expanded
	case []any:
		expanded := make([]any, len(value))
		for i, each := range value {
			expanded[i] = r.expand(each)
		}
		return expanded
	case string:
		value = strings.ReplaceAll(value, "$P", r.prefix)
		if found := repeat.FindStringSubmatch(value); found != nil {
			count, _ := strconv.Atoi(found[2])
			return strings.Repeat(found[1], count)
		}
		if found := entries.FindStringSubmatch(value); found != nil {
			count, _ := strconv.Atoi(found[2])
			expanded := make(map[string]any, count)
			for number := range count {
				expanded[fmt.Sprintf("%s%06d", found[1], number)] = found[3]
			}
			return expanded
		}
		return value
	default:
		return value
	}
}

// do runs one operation. The result uses the suite's field names.
func (r *caseRun) do(step map[string]any) (map[string]any, error) {
	r.t.Helper()
	if run, given := queueSteps[step["op"]]; given {
		return run(r, r.t.Context(), step)
	}
	if run, given := feedSteps[step["op"]]; given {
		return run(r, r.t.Context(), step)
	}
	if name, given := step["name"].(string); given {
		return r.index(context.Background(), name, step)
	}
	if run, given := historySteps[step["op"]]; given {
		return run(r, context.Background(), step)
	}
	if step["op"] == "aggregate" {
		return r.aggregate(context.Background(), step)
	}

	ctx, options := context.Background(), r.options(step)
	key, _ := step["key"].(string)
	switch step["op"] {
	case "put":
		if raw, given := step["raw_base64"].(string); given {
			version, err := r.client.PutRaw(ctx, key, r.bytes(raw), options...)
			return map[string]any{"version": number(version)}, err
		}
		version, err := r.client.PutText(ctx, key, step["value"].(string), options...)
		return map[string]any{"version": number(version)}, err
	case "get":
		entry, err := r.client.Get(ctx, key, options...)
		if err == nil && entry == nil {
			return map[string]any{"missing": true}, nil
		}
		return shape(entry), err
	case "delete":
		deleted, err := r.client.Delete(ctx, key, options...)
		return map[string]any{"deleted": deleted}, err
	case "delete_range":
		deleted, err := r.client.DeleteRange(ctx, options...)
		return map[string]any{"deleted": number(deleted)}, err
	case "batch_put":
		texts := map[string]string{}
		for key, value := range step["entries"].(map[string]any) {
			texts[key] = value.(string)
		}
		count, err := r.client.BatchPutText(ctx, texts, options...)
		return map[string]any{"count": number(count)}, err
	case "batch_get":
		var keys []string
		for _, key := range step["keys"].([]any) {
			keys = append(keys, key.(string))
		}
		found, err := r.client.BatchGet(ctx, keys, options...)
		return shapes(found), err
	case "touch":
		if ttl, given := step["ttl"]; given {
			return versioned(r.client.Touch(ctx, key, r.seconds(ttl), options...))
		}
		return versioned(r.client.Persist(ctx, key, options...))
	case "patch":
		return versioned(r.client.Patch(ctx, key, patchOf(step), options...))
	case "count":
		count, err := r.client.Count(ctx, options...)
		return map[string]any{"count": number(count)}, err
	case "grant_lease", "renew_leases", "revoke_lease", "get_lease", "list_leases":
		return r.lease(ctx, step, options)
	case "range":
		if delimiter, given := step["delimiter"].(string); given {
			return listed(r.client.ListFolder(ctx, delimiter, options...))
		}
		return taken(r.client.Range(ctx, options...))
	case "scan":
		return taken(r.client.Scan(ctx, options...))
	case "query":
		return taken(r.client.Query(ctx, options...))
	case "query_count":
		count, err := r.client.QueryCount(ctx, options...)
		return map[string]any{"count": number(count)}, err
	case "explain":
		return shapeOfPlan(r.client.Explain(ctx, options...))
	case "txn":
		return r.txn(step, options)
	case "transact":
		return nil, r.raiseTogether(key, step)
	case "increment_if_unchanged":
		return nil, r.incrementIfUnchanged(ctx, key, r.unsigned(step["callers"]), r.unsigned(step["times"]))
	case "misuse_transaction":
		return rejected(r.misuse(ctx, step["mistake"], key, step["other_key"].(string)))
	case "put_lossy":
		return rejected(r.putLossy(ctx, key, step["content"]))
	case "read_typed":
		return shapeOfPerson(r.readTyped(ctx, key, step["through"]))
	case "stats":
		stats, err := r.client.Stats(ctx)
		if err != nil {
			return nil, err
		}
		text, err := protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}.Marshal(stats)
		if err != nil {
			return nil, err
		}
		decoder, named := json.NewDecoder(strings.NewReader(string(text))), map[string]any{}
		decoder.UseNumber()
		return named, decoder.Decode(&named)
	}
	r.t.Fatalf("unknown op %v", step["op"])
	return nil, nil
}

func (r *caseRun) lease(ctx context.Context, step map[string]any, options []kvstore.Option) (map[string]any, error) {
	switch step["op"] {
	case "grant_lease":
		id, err := r.client.GrantLease(ctx, r.seconds(step["ttl"]), options...)
		return map[string]any{"id": number(id)}, err
	case "renew_leases":
		var ids []kvstore.LeaseID
		for _, id := range step["ids"].([]any) {
			ids = append(ids, r.leaseID(id))
		}
		ids, err := r.client.RenewLeases(ctx, ids...)
		var ended []any
		for _, id := range ids {
			ended = append(ended, number(id))
		}
		return map[string]any{"ended": ended}, err
	case "revoke_lease":
		revoked, err := r.client.RevokeLease(ctx, r.leaseID(step["id"]))
		return map[string]any{"revoked": revoked}, err
	case "get_lease":
		if step["keys"] == true {
			options = append(options, kvstore.WithAttachedKeys())
		}
		info, err := r.client.GetLease(ctx, r.leaseID(step["id"]), options...)
		return shapeOfLease(info), err
	}
	for info, err := range r.client.ListLeases(ctx, options...) {
		if err != nil || info.ID == r.leaseID(step["id"]) {
			return shapeOfLease(info), err
		}
	}
	return shapeOfLease(nil), nil
}

func shapeOfLease(info *kvstore.LeaseInfo) map[string]any {
	if info == nil {
		return map[string]any{"missing": true}
	}
	var keys []any
	for _, key := range info.Keys {
		keys = append(keys, key)
	}
	return map[string]any{
		"granted_ttl": number(int(info.GrantedTTL.Seconds())), "ttl": number(int(info.TTL.Seconds())), "keys": keys, "more_keys": info.MoreKeys,
	}
}

func (r *caseRun) leaseID(value any) kvstore.LeaseID { return kvstore.LeaseID(r.unsigned(value)) }

func (r *caseRun) seconds(value any) time.Duration {
	return time.Duration(r.unsigned(value)) * time.Second
}

func versioned(version uint64, err error) (map[string]any, error) {
	return map[string]any{"version": number(version)}, err
}

func patchOf(step map[string]any) kvstore.Patch {
	if text, given := step["merge"].(string); given {
		return kvstore.MergePatchText(text)
	}
	return kvstore.JSONPatchText(step["json_patch"].(string))
}

func fieldTestOf(given map[string]any) kvstore.FieldTest {
	field := kvstore.Field(given["pointer"].(string))
	for name, test := range map[string]func(any) kvstore.FieldTest{
		"equal": field.Equal, "not_equal": field.NotEqual, "less": field.Less, "less_or_equal": field.LessOrEqual,
		"greater": field.Greater, "greater_or_equal": field.GreaterOrEqual,
	} {
		if text, ok := given[name].(string); ok {
			return test(json.RawMessage(text))
		}
	}
	if given["exists"].(bool) {
		return field.Exists()
	}
	return field.Absent()
}

func listed(items iter.Seq2[*kvstore.FolderItem, error]) (map[string]any, error) {
	var entries []*kvstore.Entry
	var prefixes []any
	for item, err := range items {
		switch {
		case err != nil:
			return nil, err
		case item.Entry == nil:
			prefixes = append(prefixes, item.Name)
		default:
			entries = append(entries, item.Entry)
		}
	}
	result := shapes(entries)
	result["prefixes"] = prefixes
	return result, nil
}

func (r *caseRun) txn(step map[string]any, options []kvstore.Option) (map[string]any, error) {
	r.t.Helper()
	var conditions []kvstore.Condition
	for _, each := range listOf(step["when"]) {
		conditions = append(conditions, r.condition(each))
	}
	lists := map[string][]kvstore.Operation{}
	for _, name := range []string{"do", "otherwise"} {
		for _, each := range listOf(step[name]) {
			lists[name] = append(lists[name], r.operation(each))
		}
	}
	options = append(options, kvstore.When(conditions...), kvstore.Do(lists["do"]...), kvstore.Otherwise(lists["otherwise"]...))
	done, err := r.client.Txn(context.Background(), options...)
	if err != nil {
		return nil, err
	}
	failed, results := []any{}, []any{}
	for _, position := range done.FailedConditions {
		failed = append(failed, number(position))
	}
	did := "do"
	if !done.Succeeded {
		did = "otherwise"
	}
	for i, each := range listOf(step[did]) {
		results = append(results, shapeOfResult(each["op"].(string), done.Results[i]))
	}
	return map[string]any{"succeeded": done.Succeeded, "failed_conditions": failed, "results": results}, nil
}

func (r *caseRun) condition(given map[string]any) kvstore.Condition {
	r.t.Helper()
	key := given["key"].(string)
	if there, ok := given["exists"].(bool); ok {
		if there {
			return kvstore.Exists(key)
		}
		return kvstore.Absent(key)
	}
	if text, ok := given["value"].(string); ok {
		return kvstore.HasText(key, text)
	}
	if raw, ok := given["raw_base64"].(string); ok {
		return kvstore.HasRaw(key, r.bytes(raw))
	}
	if test, ok := given["field"].(map[string]any); ok {
		return kvstore.Matches(key, fieldTestOf(test))
	}
	if id, ok := given["lease"]; ok {
		return kvstore.HasLease(key, r.leaseID(id))
	}
	return kvstore.HasVersion(key, r.unsigned(given["version"]))
}

func (r *caseRun) operation(given map[string]any) kvstore.Operation {
	r.t.Helper()
	key, _ := given["key"].(string)
	options := r.options(given)
	switch given["op"] {
	case "enqueue":
		return kvstore.OpEnqueueText(given["queue"].(string), given["value"].(string), options...)
	case "finish":
		return kvstore.OpFinish(r.job(given["claim"]))
	case "touch":
		if ttl, ok := given["ttl"]; ok {
			return kvstore.OpTouch(key, r.seconds(ttl))
		}
		return kvstore.OpPersist(key)
	case "patch":
		return kvstore.OpPatch(key, patchOf(given), options...)
	case "put":
		if raw, ok := given["raw_base64"].(string); ok {
			return kvstore.OpPutRaw(key, r.bytes(raw), options...)
		}
		return kvstore.OpPutText(key, given["value"].(string), options...)
	case "delete":
		return kvstore.OpDelete(key)
	case "get":
		return kvstore.OpGet(key)
	case "add":
		by, err := given["by"].(json.Number).Int64()
		if err != nil {
			r.t.Fatal(err)
		}
		return kvstore.OpAdd(key, by, options...)
	}
	r.t.Fatalf("unknown operation %v", given["op"])
	return kvstore.Operation{}
}

func shapeOfResult(op string, result kvstore.OperationResult) map[string]any {
	switch op {
	case "get":
		if result.Entry == nil {
			return map[string]any{"missing": true}
		}
		return shape(result.Entry)
	case "delete":
		return map[string]any{"deleted": result.Deleted}
	case "enqueue":
		return map[string]any{"id": result.JobID}
	}
	return map[string]any{"version": number(result.Version), "sum": json.Number(strconv.FormatInt(result.Sum, 10))}
}

// raiseTogether increments key from `callers` concurrent clients, `times` times each.
func (r *caseRun) raiseTogether(key string, step map[string]any) error {
	r.t.Helper()
	callers, times := int(r.unsigned(step["callers"])), int(r.unsigned(step["times"]))
	outcomes := make(chan error, callers*times)
	for range callers {
		go func() {
			for range times {
				outcomes <- r.client.Transact(context.Background(), func(t *kvstore.Transaction) error {
					count := 0
					entry, err := t.Get(key)
					if err == nil && entry != nil {
						err = entry.JSON(&count)
					}
					t.Put(key, count+1)
					return err
				})
			}
		}()
	}
	var failures []error
	for range callers * times {
		failures = append(failures, <-outcomes)
	}
	return errors.Join(failures...)
}

func listOf(value any) (list []map[string]any) {
	items, _ := value.([]any)
	for _, item := range items {
		list = append(list, item.(map[string]any))
	}
	return list
}

func (r *caseRun) bytes(base64Text string) []byte {
	r.t.Helper()
	bytes, err := base64.StdEncoding.DecodeString(base64Text)
	if err != nil {
		r.t.Fatal(err)
	}
	return bytes
}

// unsigned parses a literal or saved number in a case.
func (r *caseRun) unsigned(value any) uint64 {
	r.t.Helper()
	if saved, given := value.(map[string]any); given {
		value = r.kept[saved["saved"].(string)]
	}
	parsed, err := strconv.ParseUint(string(value.(json.Number)), 10, 64)
	if err != nil {
		r.t.Fatal(err)
	}
	return parsed
}

// options converts a step's fields to options. An unsupported field fails the test.
func (r *caseRun) options(step map[string]any) (options []kvstore.Option) {
	r.t.Helper()
	for name, value := range step {
		switch name {
		case "op", "key", "value", "raw_base64", "entries", "keys", "expect", "error", "why", "when", "do", "otherwise", "callers", "times":
		case "by", "merge", "json_patch", "delimiter", "id", "ids", "mistake", "other_key", "content", "through":
		case "time_ms", "to_version", "pattern", "dry_run":
		case "queue", "claim", "claims", "calls", "failures", "permanent", "counter", "name", "changes":
		case "delay":
			options = append(options, kvstore.WithDelay(r.seconds(value)))
		case "max_deliveries":
			options = append(options, kvstore.WithMaxDeliveries(uint32(r.unsigned(value))))
		case "backoff":
			options = append(options, kvstore.WithBackoff(r.seconds(value)))
		case "wait":
			options = append(options, kvstore.WithWait(r.seconds(value)))
		case "max_bytes":
			options = append(options, kvstore.WithMaxBytes(int(r.unsigned(value))))
		case "user":
			options = append(options, kvstore.WithUser(value.(string)))
		case "state":
			if value == true {
				options = append(options, kvstore.WithState())
			}
		case "versions":
			options = append(options, kvstore.WithVersions(uint32(r.unsigned(value))))
		case "keep":
			options = append(options, kvstore.WithKeep(r.seconds(value)))
		case "grace":
			options = append(options, kvstore.WithGrace(r.seconds(value)))
		case "deleted_only":
			if value == true {
				options = append(options, kvstore.WithDeletedOnly())
			}
		case "skip_unreachable":
			if value == true {
				options = append(options, kvstore.WithSkipUnreachable())
			}
		case "ttl":
			if step["op"] != "touch" && step["op"] != "grant_lease" {
				options = append(options, kvstore.WithTTL(r.seconds(value)))
			}
		case "if_exists":
			options = append(options, kvstore.WithIfExists())
		case "keep_ttl":
			if value == true {
				options = append(options, kvstore.WithKeepTTL())
			}
		case "create":
			if value == true {
				options = append(options, kvstore.WithCreate())
			}
		case "lease":
			options = append(options, kvstore.WithLease(r.leaseID(value)))
		case "pointer":
			options = append(options, kvstore.WithPointer(value.(string)))
		case "filter":
			for _, test := range listOf(value) {
				options = append(options, filterOf(test))
			}
		case "order_by":
			options = append(options, kvstore.WithOrderBy(value.(string)))
		case "sort":
			options = append(options, kvstore.WithSort(textsOf(value)...))
		case "ignore_case":
			options = append(options, kvstore.WithIgnoreCase(textsOf(value)...))
		case "as_time":
			options = append(options, kvstore.WithAsTime(textsOf(value)...))
		case "group_by":
			options = append(options, kvstore.WithGroupBy(value.(string)))
		case "index":
			options = append(options, kvstore.WithIndex(value.(string)))
		case "fields":
			for _, pointer := range textsOf(value) {
				options = append(options, kvstore.WithFields(pointer))
			}
		case "if_version":
			options = append(options, kvstore.WithIfVersion(r.unsigned(value)))
		case "request_id":
			options = append(options, kvstore.WithRequestID(value.(string)))
		case "prefix":
			options = append(options, kvstore.WithPrefix(value.(string)))
		case "start":
			options = append(options, kvstore.WithStart(value.(string)))
		case "end":
			options = append(options, kvstore.WithEnd(value.(string)))
		case "limit":
			options = append(options, kvstore.WithLimit(r.unsigned(value)))
		case "page_size":
			options = append(options, kvstore.WithPageSize(uint32(r.unsigned(value))))
		case "reverse":
			if value == true {
				options = append(options, kvstore.WithReverse())
			}
		case "keys_only":
			if value == true {
				options = append(options, kvstore.WithKeysOnly())
			}
		case "consistency":
			options = append(options, kvstore.WithConsistency(map[any]kvstore.Consistency{"snapshot": kvstore.Snapshot}[value]))
		case "per_shard":
			if value == true {
				options = append(options, kvstore.WithPerShard())
			}
		case "all":
			if value == true {
				options = append(options, kvstore.WithAll())
			}
		default:
			r.t.Fatalf("unknown field %q", name)
		}
	}
	return options
}

// compare checks the fields listed in want.
func (r *caseRun) compare(want, got any, where string) {
	r.t.Helper()
	switch want := want.(type) {
	case map[string]any:
		if named, given := got.(map[string]any); given {
			for name, each := range want {
				r.compare(each, named[name], where+"."+name)
			}
			return
		}
		for rule, operand := range want {
			if !r.holds(rule, operand, got) {
				r.t.Fatalf("%s: got %s; want %s %v (%v)", where, shown(got), rule, operand, r.kept)
			}
		}
		if name, given := want["save"].(string); given {
			r.kept[name] = got
		}
	case []any:
		items, _ := got.([]any)
		if len(items) != len(want) {
			r.t.Fatalf("%s: got %d items, want %d: %s", where, len(items), len(want), shown(got))
		}
		for i, each := range want {
			r.compare(each, items[i], fmt.Sprintf("%s[%d]", where, i))
		}
	default:
		if !reflect.DeepEqual(want, got) {
			r.t.Fatalf("%s: got %s, want %s", where, shown(got), shown(want))
		}
	}
}

func (r *caseRun) holds(rule string, operand, got any) bool {
	if got == nil {
		return false
	}
	if name, given := operand.(string); given {
		operand = r.kept[name]
	}
	switch rule {
	case "save":
		return true
	case "same":
		return reflect.DeepEqual(got, operand)
	case "not":
		return !reflect.DeepEqual(got, operand)
	}
	have, limit := got.(json.Number), operand.(json.Number)
	a, _ := have.Float64()
	b, _ := limit.Float64()
	switch rule {
	case "above":
		x, errX := strconv.ParseUint(string(have), 10, 64)
		y, errY := strconv.ParseUint(string(limit), 10, 64)
		return errX == nil && errY == nil && x > y
	case "min":
		return a >= b
	case "max":
		return a <= b
	}
	r.t.Fatalf("unknown rule %q", rule)
	return false
}

func taken(found iter.Seq2[*kvstore.Entry, error]) (map[string]any, error) {
	var entries []*kvstore.Entry
	for entry, err := range found {
		if err != nil {
			return nil, err
		}
		entries = append(entries, entry)
	}
	return shapes(entries), nil
}

func shapes(entries []*kvstore.Entry) map[string]any {
	items := []any{}
	for _, entry := range entries {
		items = append(items, shape(entry))
	}
	return map[string]any{"items": items, "count": number(len(entries))}
}

// shape returns an entry's fields by name. Absent fields are nil.
func shape(entry *kvstore.Entry) map[string]any {
	if entry == nil {
		return nil
	}
	fields := map[string]any{"key": entry.Key, "version": number(entry.Version)}
	if entry.Text != "" {
		fields["value"] = entry.Text
	}
	if entry.Raw != nil {
		fields["raw_base64"] = base64.StdEncoding.EncodeToString(entry.Raw)
	}
	if entry.Lease != 0 {
		fields["lease"] = number(entry.Lease)
	}
	if entry.TTL != 0 {
		fields["ttl"] = number(int(entry.TTL / time.Second))
	}
	return fields
}

func number[N int | ~uint64](n N) json.Number { return json.Number(fmt.Sprint(n)) }

func shown(value any) string {
	if text := fmt.Sprintf("%#v", value); len(text) <= 300 {
		return text
	} else {
		return fmt.Sprintf("%s... (%d characters)", text[:300], len(text))
	}
}
