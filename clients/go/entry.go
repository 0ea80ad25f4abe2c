package kvstore

import (
	"fmt"
	"reflect"
	"sync/atomic"
	"time"
	"unicode/utf8"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// Entry is a stored key with its value and metadata.
type Entry struct {
	Key string
	// Version is the version of the write that stored the value.
	Version uint64
	// TTL is the time left until the key expires, rounded up to whole seconds. It is 0 if the key does not
	// expire.
	TTL time.Duration
	// Text is the JSON text, byte for byte as it was stored. It is empty for raw values and with [WithKeysOnly];
	// valid JSON is never empty.
	Text string
	// Raw holds the bytes stored by [Client.PutRaw], and is non-nil even for an empty value. It is nil for JSON
	// values and with [WithKeysOnly].
	Raw []byte
	// Lease is the lease to which the key is attached, or 0.
	Lease LeaseID

	// The *typedRead of the latest decoding. It is atomic because goroutines may share an entry.
	reads atomic.Value
}

// typedRead is an immutable list of the types as which an entry has been decoded, with the latest first.
type typedRead struct {
	decodedAs *jsonType
	earlier   *typedRead
}

// JSON decodes the stored JSON into target, with the rules of [As], whose errors also name the key.
func (e *Entry) JSON(target any) error {
	if err := e.decode(target); err != nil {
		return err
	}

	// The decoder follows a pointer that an interface already holds.
	value := reflect.ValueOf(target).Elem()
	if value.Kind() == reflect.Interface && value.Elem().Kind() == reflect.Pointer {
		value = value.Elem()
	}
	e.rememberRead(jsonTypeOf(value.Type()))
	return nil
}

func (e *Entry) decode(target any) error {
	if e.Text == "" {
		return fmt.Errorf("kvstore: %q has no JSON text: it was stored as raw bytes or read with WithKeysOnly", e.Key)
	}
	return unmarshal(e.Text, target)
}

func (e *Entry) rememberRead(t *jsonType) {
	for {
		current := e.reads.Load()
		latest, _ := current.(*typedRead)
		for read := latest; read != nil; read = read.earlier {
			if read.decodedAs == t {
				return
			}
		}
		if e.reads.CompareAndSwap(current, &typedRead{t, latest}) {
			return
		}
	}
}

// typeOfRead returns the type through which an update with a value of the type written merges: that type if the entry
// has been decoded as it, or else the type of the latest typed read. It returns nil if no read has dropped anything.
func (e *Entry) typeOfRead(written *jsonType) (latest *jsonType) {
	for read, _ := e.reads.Load().(*typedRead); read != nil; read = read.earlier {
		t := read.decodedAs
		switch {
		case t.isUntyped() && (t == written || t.Kind() == reflect.Interface && written != nil && written.isUntyped()):
			return nil
		case t == written:
			return t
		case latest == nil && !t.isUntyped():
			latest = t
		}
	}
	return latest
}

// inheritReads makes e count as decoded in the same ways as other, which may be nil.
func (e *Entry) inheritReads(other *Entry) {
	if other != nil && other.reads.Load() != nil {
		e.reads.Store(other.reads.Load())
	}
}

// stored is the interface shared by GetResponse, Item and KeyVersion.
type stored interface {
	GetKey() string
	GetVersion() uint64
	GetTtl() uint32
	GetValue() string
	GetRaw() []byte
	GetLease() uint64
}

func entryOf(message stored) *Entry {
	return &Entry{
		Key: message.GetKey(), Version: message.GetVersion(), TTL: durationOf(message.GetTtl()), Lease: LeaseID(message.GetLease()),
		// Received bytes are never nil, even if they are empty.
		Text: message.GetValue(), Raw: message.GetRaw(),
	}
}

func durationOf(seconds uint32) time.Duration { return time.Duration(seconds) * time.Second }

func entriesOf(items []*pb.Item) []*Entry {
	entries := make([]*Entry, len(items))
	for i, item := range items {
		entries[i] = entryOf(item)
	}
	return entries
}

// checkText rejects invalid UTF-8 up front, because grpc would fail with an error that looks like a broken
// connection.
func checkText(reason, what string, texts ...string) error {
	for _, text := range texts {
		if !utf8.ValidString(text) {
			return invalid(reason, "%s is not UTF-8: %.64q", what, text)
		}
	}
	return nil
}
