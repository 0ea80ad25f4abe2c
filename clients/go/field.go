package kvstore

import (
	"cmp"

	pb "github.com/kvstore/kvstore/clients/go/gen/kvstore/v1"
)

// Field is a JSON Pointer (RFC 6901) to a part of a document, from which tests are built:
//
//	kvstore.Field("/age").GreaterOrEqual(18)
//
// Operands are encoded as JSON; use json.RawMessage for encoded text. Numbers compare exactly as decimals, two RFC 3339
// times (such as a time.Time) as instants, and other strings by code point. Only two numbers or two strings have an
// order. A missing part, a missing key and a raw value fail every test except Absent.
type Field string

// FieldTest is a test of one part of a document, for [WithFilter] and [Matches].
type FieldTest struct {
	message *pb.FieldTest
	err     error // why it cannot be sent
}

// Exists holds if the part exists.
func (f Field) Exists() FieldTest {
	return f.test(&pb.FieldTest{Test: &pb.FieldTest_Exists{Exists: true}}, nil)
}

// Absent holds if the part is missing.
func (f Field) Absent() FieldTest {
	return f.test(&pb.FieldTest{Test: &pb.FieldTest_Exists{Exists: false}}, nil)
}

// Equal holds if the part equals value.
func (f Field) Equal(value any) FieldTest {
	text, err := encodePartial(value)
	return f.test(&pb.FieldTest{Test: &pb.FieldTest_Equal{Equal: text}}, err)
}

// NotEqual holds if the part exists and differs from value.
func (f Field) NotEqual(value any) FieldTest {
	text, err := encodePartial(value)
	return f.test(&pb.FieldTest{Test: &pb.FieldTest_NotEqual{NotEqual: text}}, err)
}

// Less holds if the part is less than value.
func (f Field) Less(value any) FieldTest {
	text, err := encodePartial(value)
	return f.test(&pb.FieldTest{Test: &pb.FieldTest_Less{Less: text}}, err)
}

// LessOrEqual holds if the part is at most value.
func (f Field) LessOrEqual(value any) FieldTest {
	text, err := encodePartial(value)
	return f.test(&pb.FieldTest{Test: &pb.FieldTest_LessOrEqual{LessOrEqual: text}}, err)
}

// Greater holds if the part is greater than value.
func (f Field) Greater(value any) FieldTest {
	text, err := encodePartial(value)
	return f.test(&pb.FieldTest{Test: &pb.FieldTest_Greater{Greater: text}}, err)
}

// GreaterOrEqual holds if the part is at least value.
func (f Field) GreaterOrEqual(value any) FieldTest {
	text, err := encodePartial(value)
	return f.test(&pb.FieldTest{Test: &pb.FieldTest_GreaterOrEqual{GreaterOrEqual: text}}, err)
}

func (f Field) test(message *pb.FieldTest, err error) FieldTest {
	message.Pointer = string(f)
	return FieldTest{message, cmp.Or(err, checkText(reasonInvalidPointer, "the pointer", message.Pointer))}
}

// Matches holds if the key's document passes the test.
func Matches(key string, test FieldTest) Condition {
	return condition(key, &pb.Condition{Test: &pb.Condition_Field{Field: test.message}}, test.err)
}

// WithFilter selects the documents that pass all tests, and may be repeated. A watch reports other puts as
// [ChangeUnmatched]. For Range, Scan, ListFolder, Count, Watch and Cache.
func WithFilter(tests ...FieldTest) Option {
	return Option{"WithFilter", ranges | counts | callWatch | callCache, func(o *options) error {
		for _, test := range tests {
			if test.err != nil {
				return test.err
			}
			o.filter = append(o.filter, test.message)
		}
		return nil
	}}
}

// WithFields replaces each value with an object that maps these JSON Pointers to their parts, such as
// {"/name":"Ada"}. Missing parts are omitted. It may be repeated. For Range, Scan, ListFolder and Watch.
func WithFields(pointers ...string) Option {
	return Option{"WithFields", ranges | callWatch, func(o *options) error {
		o.fields = append(o.fields, pointers...)
		return checkText(reasonInvalidPointer, "the pointer", pointers...)
	}}
}

// WithPointer selects the part of the document at this JSON Pointer. For Get, where a missing part is
// [ErrFieldNotFound], and for OpAdd.
func WithPointer(pointer string) Option {
	return Option{"WithPointer", callGet | callOpAdd, func(o *options) error {
		o.pointer = &pointer
		return checkText(reasonInvalidPointer, "the pointer", pointer)
	}}
}
