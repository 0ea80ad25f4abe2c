package kvstore_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

// folder knows only some members of the documents from randomFolder.
type folder struct {
	Count   int      `json:"count"`
	Weight  float64  `json:"größe"`
	Extra   any      `json:"extra"`
	Archive *folder  `json:"archive,omitempty"`
	Items   []folder `json:"items,omitempty"`
}

func randomDecimal(random *rand.Rand) json.Number {
	return json.Number(fmt.Sprintf("%d.%d%d1", random.IntN(100), random.Uint64(), random.Uint64()))
}

func randomUntyped(random *rand.Rand, depth int) any {
	switch kind := random.IntN(6); {
	case kind == 0:
		return randomDecimal(random)
	case kind == 1:
		return json.Number(fmt.Sprintf("-%d%d", 1+random.Uint32N(1000), random.Uint64()))
	case kind == 2 && depth > 0:
		return []any{randomUntyped(random, depth-1), nil}
	case kind == 3 && depth > 0:
		return map[string]any{"名/~": randomUntyped(random, depth-1)}
	}
	return []any{`"Zoë"\`, false, nil, ""}[random.IntN(4)]
}

func randomFolder(random *rand.Rand, depth int) map[string]any {
	document := map[string]any{
		"count": json.Number(fmt.Sprint(random.IntN(100))), "größe": randomDecimal(random), "extra": randomUntyped(random, 2),
	}
	for range random.IntN(3) {
		document[[]string{"email", "città", "住所"}[random.IntN(3)]] = randomUntyped(random, 2)
	}
	if depth == 0 {
		return document
	}

	if random.IntN(2) == 0 {
		document["archive"] = randomFolder(random, depth-1)
	}
	for range random.IntN(4) {
		items, _ := document["items"].([]any)
		document["items"] = append(items, randomFolder(random, depth-1))
	}
	return document
}

// changeOneField makes the same change to a value and to its document, and reports whether it is within an array.
func changeOneField(random *rand.Rand, value *folder, document map[string]any) (isInArray bool) {
	switch choice := random.IntN(6); {
	case choice < 2 && value.Archive != nil:
		return changeOneField(random, value.Archive, document["archive"].(map[string]any))
	case choice == 2 && len(value.Items) > 0:
		changeOneField(random, &value.Items[0], document["items"].([]any)[0].(map[string]any))
		return true
	case choice == 3 && len(value.Items) > 1:
		items := document["items"].([]any)
		value.Items[0], value.Items[1], items[0], items[1] = value.Items[1], value.Items[0], items[1], items[0]
	default:
		value.Count++
		document["count"] = json.Number(fmt.Sprint(value.Count))
	}
	return false
}

func TestRandomUpdatesKeepEveryOtherMemberOrFail(t *testing.T) {
	const cases = 200
	ctx, client, key := serveKey(t)
	random, failures := seededRandom(t), 0
	for range cases {
		document := randomFolder(random, 2)
		succeeds(client.Put(ctx, key, document))(t)
		read := succeeds(kvstore.As[folder](client.Get(ctx, key)))(t)

		isInArray := changeOneField(random, &read.Value, document)
		if _, err := client.Put(ctx, key, read.Value, kvstore.WithIfUnchanged(read.Entry)); err != nil {
			if failures++; !isInArray || !errors.Is(err, kvstore.ErrInvalidArgument) {
				t.Fatalf("%s: %v", read.Text, err)
			}
			continue
		}

		var stored any
		decoder := json.NewDecoder(strings.NewReader(succeeds(client.Get(ctx, key))(t).Text))
		decoder.UseNumber()
		if err := decoder.Decode(&stored); err != nil || !reflect.DeepEqual(stored, any(document)) {
			t.Fatalf("got %v, %v; want %v", stored, err, document)
		}
	}
	if failures > cases/3 {
		t.Errorf("%d of %d updates failed", failures, cases)
	}
}

func TestUntypedReadAndWriteKeepEveryNumber(t *testing.T) {
	ctx, client, key := serveKey(t)
	const numbers = `"id":1234567890123456789,"rate":0.1234567890123456789}`
	succeeds(client.PutText(ctx, key, `{"age":1,`+numbers))(t)

	document := succeeds(kvstore.As[map[string]any](client.Get(ctx, key)))(t).Value
	document["age"] = document["age"].(float64) + 1
	succeeds(client.Put(ctx, key, document))(t)
	if text := succeeds(client.Get(ctx, key))(t).Text; text != `{"age":2,`+numbers {
		t.Fatal(text)
	}
}

func first[T any](results iter.Seq2[T, error]) (none T, _ error) {
	for result, err := range results {
		return result, err
	}
	return none, errors.New("no result")
}

func TestEveryKindOfReadAndUpdateKeepsUnknownMembers(t *testing.T) {
	ctx, client, key := serveKey(t)
	session := succeeds(client.Session(ctx))(t)
	defer session.Close()
	older := person{"Ada", 37}
	put := func(entry *kvstore.Entry, err error) error {
		read := succeeds(kvstore.As[person](entry, err))(t)
		_, err = client.Put(ctx, key, older, kvstore.WithIfUnchanged(read.Entry))
		return err
	}

	for name, update := range map[string]func() error{
		"get":   func() error { return put(client.Get(ctx, key)) },
		"range": func() error { return put(first(client.Range(ctx, kvstore.WithPrefix(key)))) },
		"query": func() error { return put(first(client.Query(ctx, kvstore.WithPrefix(key)))) },
		"batch": func() error { return put(succeeds(client.BatchGet(ctx, []string{key}))(t)[0], nil) },
		"cache": func() error {
			cache := succeeds(client.Cache(ctx, key, kvstore.WithValidation[person](nil)))(t)
			defer cache.Close()
			return put(cache.Get(key))
		},
		"watch and session": func() error {
			change := succeeds(first(kvstore.AsChanges[person](client.Watch(ctx, kvstore.WithKeys(key), kvstore.WithResume("")))))(t)
			_, err := session.Put(ctx, key, older, kvstore.WithIfUnchanged(change.Entry)).Wait(ctx)
			return err
		},
		"txn": func() error {
			read := succeeds(kvstore.As[person](client.Get(ctx, key)))(t)
			_, err := client.Txn(ctx, kvstore.Do(kvstore.OpPut(key, older)), kvstore.When(kvstore.Unchanged(key, read.Entry)))
			return err
		},
		"transact": func() error {
			return client.Transact(ctx, func(tx *kvstore.Transaction) error {
				_, err := kvstore.As[person](tx.Get(key))
				tx.Put(key, person{})
				succeeds(tx.Get(key))(t)
				tx.Put(key, older)
				return err
			})
		},
	} {
		succeeds(client.PutText(ctx, key, `{"name":"Ada","age":36,"email":"a"}`))(t)
		err := update()
		if text := succeeds(client.Get(ctx, key))(t).Text; err != nil || text != `{"name":"Ada","age":37,"email":"a"}` {
			t.Errorf("%s: got %s, %v", name, text, err)
		}
	}

	err := client.Transact(ctx, func(tx *kvstore.Transaction) error {
		_, err := kvstore.As[person](tx.Get(key))
		tx.Delete(key)
		tx.Put(key, older)
		return err
	})
	if text := succeeds(client.Get(ctx, key))(t).Text; err != nil || text != `{"name":"Ada","age":37}` {
		t.Errorf("a delete and a put must replace the document: got %s, %v", text, err)
	}
}
