package kvstore

import (
	"encoding/json"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

type cartLine struct {
	SKU   string  `json:"sku"`
	Price float64 `json:"price,omitempty"`
}

type cart struct {
	Count  int                 `json:"count"`
	Note   string              `json:"note,omitempty"`
	Limit  *int                `json:"limit,omitempty"`
	Serial int64               `json:"serial,omitempty,string"`
	Due    time.Time           `json:"due,omitzero"`
	Gift   cartLine            `json:"gift,omitzero"`
	Lines  []cartLine          `json:"lines,omitempty"`
	ByName map[string]cartLine `json:"byName,omitempty"`
	Tags   tagSet              `json:"tags,omitempty"`
	Owner  *owner              `json:"owner,omitempty"`
}

// tagSet is encoded in an arbitrary order, and drops the tag "retired".
type tagSet map[string]bool

func (s tagSet) MarshalJSON() ([]byte, error) { return json.Marshal(slices.Collect(maps.Keys(s))) }

func (s *tagSet) UnmarshalJSON(text []byte) error {
	var tags []string
	err := json.Unmarshal(text, &tags)
	*s = tagSet{}
	for _, tag := range tags {
		(*s)[tag] = true
	}
	delete(*s, "retired")
	return err
}

// owner generates a missing id, and prefers the former name of a member.
type owner struct {
	ID   uint32 `json:"id"`
	Mail string `json:"mail"`
}

func (o *owner) UnmarshalJSON(text []byte) error {
	read := struct {
		ID          uint32
		Mail, Email string
	}{ID: rand.Uint32()}
	err := json.Unmarshal(text, &read)
	*o = owner{read.ID, read.Mail}
	if read.Email != "" {
		o.Mail = read.Email
	}
	return err
}

func updated[T any](t *testing.T, stored string, change func(*T)) (string, error) {
	t.Helper()
	read, err := As[T](&Entry{Key: "k", Version: 1, Text: stored}, nil)
	if err != nil {
		t.Fatal(err)
	}
	change(&read.Value)
	return encodeUpdate(read.Entry, read.Value)
}

func increment(c *cart) { c.Count++ }

const twoLines = `{"count":1,"lines":[{"sku":"a","u":1},{"sku":"b","price":0.1234567890123456789}]}`

func TestUpdateKeepsWhatTheTypeDoesNotKnow(t *testing.T) {
	for name, c := range map[string]struct {
		stored string
		change func(*cart)
		want   string
	}{
		"unknown member":   {`{"é\"":[1 ],"count":1}`, increment, `{"count":2,"é\"":[1 ]}`},
		"white space":      {` { "count" : 1 , "a" : "\\" } `, increment, `{"count":2,"a":"\\"}`},
		"escaped name":     {`{"\u0063ount":1}`, increment, `{"count":2}`},
		"added default":    {`{"a":1}`, func(*cart) {}, `{"count":0,"a":1}`},
		"removed member":   {`{"count":1,"note":"x","a":1}`, func(c *cart) { c.Note = "" }, `{"count":1,"a":1}`},
		"omitted member":   {`{"count":1,"note":""}`, increment, `{"count":2,"note":""}`},
		"unchanged null":   {`{"count":null}`, func(c *cart) { c.Note = "x" }, `{"count":null,"note":"x"}`},
		"null to zero":     {`{"count":1,"limit":null}`, func(c *cart) { c.Limit = new(0) }, `{"count":1,"limit":0}`},
		"quoted number":    {`{"count":1,"serial":"1","a":1}`, func(c *cart) { c.Serial++ }, `{"count":1,"serial":"2","a":1}`},
		"time notation":    {`{"count":1,"due":"2026-01-01T00:00:00.50+00:00"}`, increment, `{"count":2,"due":"2026-01-01T00:00:00.50+00:00"}`},
		"other case":       {`{"COUNT":1,"Note":""}`, func(c *cart) { c.Count, c.Note = 2, "x" }, `{"COUNT":2,"Note":"x"}`},
		"removed in case":  {`{"count":1,"NOTE":"x"}`, func(c *cart) { c.Note = "" }, `{"count":1}`},
		"duplicate name":   {`{"count":1,"count":5}`, increment, `{"count":6}`},
		"omitted object":   {`{"count":1,"gift":{"u":1}}`, func(c *cart) { c.Gift.SKU = "a" }, `{"count":1,"gift":{"sku":"a","u":1}}`},
		"unchanged lines":  {twoLines, increment, strings.Replace(twoLines, "1", "2", 1)},
		"moved lines":      {twoLines, func(c *cart) { slices.Reverse(c.Lines) }, `{"count":1,"lines":[{"sku":"b","price":0.1234567890123456789},{"sku":"a","u":1}]}`},
		"removed line":     {twoLines, func(c *cart) { c.Lines = c.Lines[:1] }, `{"count":1,"lines":[{"sku":"a","u":1}]}`},
		"inserted line":    {twoLines, func(c *cart) { c.Lines = slices.Insert(c.Lines, 1, cartLine{SKU: "c"}) }, strings.Replace(twoLines, "},", `},{"sku":"c"},`, 1)},
		"changed line":     {`{"count":1,"lines":[{"sku":"a","u":1},{"sku":"b","price":0}]}`, func(c *cart) { c.Lines[1].SKU = "c" }, `{"count":1,"lines":[{"sku":"a","u":1},{"sku":"c"}]}`},
		"equal lines":      {`{"COUNT":1,"lines":[{"sku":"a","u":1},{"sku":"a"}]}`, increment, `{"COUNT":2,"lines":[{"sku":"a","u":1},{"sku":"a"}]}`},
		"map of structs":   {`{"count":1,"byName":{"a":{"sku":"a","u":1}}}`, func(c *cart) { c.ByName["a"], c.ByName["A"] = cartLine{SKU: "b"}, cartLine{} }, `{"count":1,"byName":{"A":{"sku":""},"a":{"sku":"b","u":1}}}`},
		"dropped element":  {`{"count":1,"tags":["a","retired"]}`, increment, `{"count":2,"tags":["a","retired"]}`},
		"generated member": {`{"count":1,"owner":{"mail":"a","u":1}}`, func(c *cart) { c.Owner.ID = 7 }, `{"count":1,"owner":{"id":7,"mail":"a","u":1}}`},
	} {
		if got, err := updated(t, c.stored, c.change); err != nil || got != c.want {
			t.Errorf("%s: got %s, %v; want %s", name, got, err, c.want)
		}
	}
}

func TestUpdateFailsWhereItCannotKeepData(t *testing.T) {
	for want, c := range map[string]struct {
		stored string
		change func(*cart)
	}{
		`"/lines" has a changed element, whose unknown member or rounded number at "/u"`: {twoLines, func(c *cart) { c.Lines[0].SKU = "c" }},
		`rounded number at "/price"`:             {twoLines, func(c *cart) { c.Lines[1].SKU = "c" }},
		`"/count" is stored under several names`: {`{"count":1,"Count":2}`, increment},
		`"/owner" would not read back`:           {`{"owner":{"id":1,"email":"a"}}`, func(c *cart) { c.Owner.Mail = "b" }},
		`"/tags" has changed`:                    {`{"tags":["a","retired"]}`, func(c *cart) { c.Tags["b"] = true }},
	} {
		failure := mustBe(t, errorOf(updated(t, c.stored, c.change)), ErrInvalidArgument)
		if !strings.Contains(failure.Message, want) || !strings.Contains(failure.Message, `"k"`) {
			t.Errorf("got %v, want %s", failure, want)
		}
	}
}

func TestUpdateAcceptsASetInAnyOrder(t *testing.T) {
	for range 50 {
		text, err := updated(t, `{"tags":["a","b","c","d"],"u":1}`, func(c *cart) { delete(c.Tags, "b"); c.Tags["e"] = true })
		var read struct{ Tags []string }
		if err != nil || json.Unmarshal([]byte(text), &read) != nil || strings.Join(slices.Sorted(slices.Values(read.Tags)), "") != "acde" {
			t.Fatal(text, err)
		}
	}
}

func TestUpdateUsesTheReadOfTheWrittenType(t *testing.T) {
	entry := &Entry{Key: "k", Version: 1, Text: `{"count":1,"u":1}`}
	check := func(value any, want string) {
		t.Helper()
		if got, err := encodeUpdate(entry, value); err != nil || got != want {
			t.Errorf("got %s, %v; want %s", got, err, want)
		}
	}
	check(cart{}, `{"count":0}`)

	var group sync.WaitGroup
	group.Go(func() { _ = entry.JSON(new(cart)) })
	group.Go(func() { _ = entry.JSON(new(cartLine)) })
	group.Wait()
	check(&cart{Count: 2}, `{"count":2,"u":1}`)
	check(cartLine{SKU: "a"}, `{"sku":"a","count":1,"u":1}`)
	for _, other := range []any{nil, 1, map[string]any{"count": 2}} {
		mustBe(t, errorOf(encodeUpdate(entry, other)), ErrInvalidArgument)
	}

	_ = entry.JSON(new(any))
	check(map[string]any{"count": 2}, `{"count":2}`)
	check(cart{Count: 2}, `{"count":2,"u":1}`)
}

func TestUpdateAcceptsAnotherTypeIfNothingIsHidden(t *testing.T) {
	read, _ := As[cart](&Entry{Key: "k", Version: 1, Text: `{"count":1,"note":""}`}, nil)
	if text, err := encodeUpdate(read.Entry, "closed"); err != nil || text != `"closed"` {
		t.Fatal(text, err)
	}
}

func TestUpdateOfAReorderedArrayTakesLinearTime(t *testing.T) {
	const lines = 50_000
	stored := `{"lines":[` + strings.Repeat(`{"sku":"a","u":1},`, lines) + strings.Repeat(`{"sku":"b","u":2},`, lines) + `{"sku":"c"}]}`
	text, err := updated(t, stored, func(c *cart) { slices.Reverse(c.Lines) })
	if err != nil || strings.Count(text, `"u"`) != 2*lines {
		t.Fatal(err)
	}
}
