package kvstore

// Descending returns the field expression that orders field from its greatest value to its least, for [WithSort] and
// [IndexDefinition]. The field is a JSON Pointer or, in an index, a result of [NoCase] or [Time].
func Descending(field string) string { return "-" + field }

// NoCase returns the index field that holds case-folded strings, for queries with [WithIgnoreCase]. The field is a
// JSON Pointer or a result of [Each].
func NoCase(field string) string { return "nocase(" + field + ")" }

// Time returns the index field that holds RFC 3339 strings as instants, for queries with [WithAsTime]. The field is a
// JSON Pointer or a result of [Each].
func Time(field string) string { return "time(" + field + ")" }

// Each returns the index field that holds each element of the array at a JSON Pointer, for [Field.Contains]. An index
// can have one such field, which cannot be descending.
func Each(pointer string) string { return "each(" + pointer + ")" }
