package kvstore

// Describes how encoding/json treats a Go type. Each type is analyzed once.

import (
	"cmp"
	"encoding"
	jsonv2 "encoding/json/v2"
	"reflect"
	"slices"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"
)

// jsonType describes a type, without the unnamed pointers to it. Nil stands for an unknown type.
type jsonType struct {
	reflect.Type
	fields       []jsonField // the struct fields that are encoded
	hiddenFields []jsonField // unexported or shadowed, and not exempt
	fieldsByName map[string]*jsonField

	hasMarshaler      bool // also with a pointer receiver
	hasValueMarshaler bool
	hasUnmarshaler    bool
	isTrusted         bool // its methods are known to lose nothing
	isRegular         bool // no method or unusual tag changes its default encoding

	// These are lazy, because types can be recursive.
	element func() *jsonType // of a slice, array or map
	// mayLose reports whether the type's values need a check before they are written.
	mayLose func() bool
	// mayRoundInMethod reports whether an unmarshaling method may decode a number as a float.
	mayRoundInMethod func() bool
}

// jsonField is a struct field, possibly of an embedded struct.
type jsonField struct {
	goName   string
	jsonName string // empty for an unexported field
	index    []int  // the path through embedded structs
	typeOf   func() *jsonType
	tagged   bool // the tag sets the name
	omitZero bool
	isQuoted bool // the tag has the option string
	// The tag embeds the field or quotes its name, so jsonName may not be the member's name.
	isIrregular bool
}

// jsonTypes maps a reflect.Type to its *jsonType. The program's types bound its size.
var jsonTypes sync.Map

// trustedPackages are the standard packages whose marshaling methods keep the whole value.
var trustedPackages = []string{
	"encoding/json", "encoding/json/jsontext", "log/slog", "math/big", "net", "net/netip", "regexp", "time", "uuid",
}

// jsonTypeOf describes t, or the type that t points to.
func jsonTypeOf(t reflect.Type) *jsonType {
	cached, ok := jsonTypes.Load(t)
	if !ok {
		if t.Kind() == reflect.Pointer && t.Name() == "" {
			cached = jsonTypeOf(t.Elem())
		} else {
			cached = newJSONType(t)
		}
		cached, _ = jsonTypes.LoadOrStore(t, cached)
	}
	return cached.(*jsonType)
}

func lazyJSONType(t reflect.Type) func() *jsonType {
	return sync.OnceValue(func() *jsonType { return jsonTypeOf(t) })
}

func newJSONType(goType reflect.Type) *jsonType {
	pointer := reflect.PointerTo(goType)
	t := &jsonType{
		Type: goType, hasMarshaler: isMarshaler(pointer), hasValueMarshaler: isMarshaler(goType), hasUnmarshaler: isUnmarshaler(pointer),
		element: func() *jsonType { return nil },
	}

	switch goType.Kind() {
	case reflect.Struct:
		t.addFields()
	case reflect.Slice, reflect.Array, reflect.Map, reflect.Pointer:
		t.element = lazyJSONType(goType.Elem())
	}

	// A byte array with methods is an id, such as a UUID.
	isID := goType.Kind() == reflect.Array && goType.Elem().Kind() == reflect.Uint8
	t.isTrusted = t.hasMarshaler && (isID || slices.Contains(trustedPackages, goType.PkgPath()))
	t.isRegular = !t.hasMarshaler && !t.hasUnmarshaler && goType.Kind() != reflect.Pointer &&
		!slices.ContainsFunc(t.fields, func(f jsonField) bool { return f.isIrregular })

	t.mayLose = sync.OnceValue(func() bool { return t.contains((*jsonType).needsCheck, map[*jsonType]bool{}) })
	t.mayRoundInMethod = sync.OnceValue(func() bool { return t.contains((*jsonType).hasUntrustedUnmarshalJSON, map[*jsonType]bool{}) })
	return t
}

func isMarshaler(t reflect.Type) bool {
	return implements[jsonv2.Marshaler](t) || implements[jsonv2.MarshalerTo](t) ||
		implements[encoding.TextMarshaler](t) || implements[encoding.TextAppender](t)
}

func isUnmarshaler(t reflect.Type) bool {
	return implements[jsonv2.Unmarshaler](t) || implements[jsonv2.UnmarshalerFrom](t) || implements[encoding.TextUnmarshaler](t)
}

func implements[I any](t reflect.Type) bool { return t.Implements(reflect.TypeFor[I]()) }

// contains reports whether t, or the type of a part that is encoded, passes the test.
func (t *jsonType) contains(test func(*jsonType) bool, visited map[*jsonType]bool) bool {
	if t == nil || visited[t] {
		return false
	}
	visited[t] = true

	return test(t) || t.element().contains(test, visited) ||
		t.Kind() == reflect.Map && jsonTypeOf(t.Key()).contains(test, visited) ||
		slices.ContainsFunc(t.fields, func(field jsonField) bool { return field.typeOf().contains(test, visited) })
}

func (t *jsonType) needsCheck() bool {
	if t.isTrusted && t.hasValueMarshaler {
		return false
	}
	return t.Kind() == reflect.Interface || len(t.hiddenFields) > 0 || t.hasUnmarshaler || t.isOpaqueError()
}

func (t *jsonType) hasUntrustedUnmarshalJSON() bool {
	return implements[jsonv2.Unmarshaler](reflect.PointerTo(t.Type)) && !t.isTrusted
}

// isOpaqueError reports whether t is an error that is encoded as {}.
func (t *jsonType) isOpaqueError() bool {
	return t.Kind() == reflect.Struct && len(t.fields) == 0 && implements[error](reflect.PointerTo(t.Type))
}

// isUntyped reports whether t is any, or a map or slice of any, so that it holds everything that it decodes.
func (t *jsonType) isUntyped() bool {
	if t.Kind() == reflect.Slice || t.Kind() == reflect.Map && t.Key() == reflect.TypeFor[string]() {
		return t.isRegular && t.Elem().Kind() == reflect.Interface
	}
	return t.Kind() == reflect.Interface
}

// member returns the type into which the member with this name is decoded, or nil if there is none.
func (t *jsonType) member(name string) *jsonType {
	if t == nil || t.Kind() == reflect.Map {
		return t.elementType()
	}
	if field, ok := t.fieldsByName[name]; ok {
		return field.typeOf()
	}

	for i := range t.fields {
		if strings.EqualFold(t.fields[i].jsonName, name) {
			return t.fields[i].typeOf()
		}
	}
	return nil
}

// elementType returns the type of the elements of a slice, array or map, or else nil.
func (t *jsonType) elementType() *jsonType {
	if t == nil {
		return nil
	}
	return t.element()
}

// addFields selects the fields that encoding/json writes, following the documentation of json.Marshal.
func (t *jsonType) addFields() {
	candidates := candidateFields(t.Type, nil, nil)
	for _, field := range candidates {
		if field.jsonName == "" || slices.ContainsFunc(candidates, field.isShadowedBy) {
			t.hiddenFields = append(t.hiddenFields, field)
		} else {
			t.fields = append(t.fields, field)
		}
	}

	t.fieldsByName = make(map[string]*jsonField, len(t.fields))
	for i := range t.fields {
		t.fieldsByName[t.fields[i].jsonName] = &t.fields[i]
	}
}

// isShadowedBy resolves a name conflict: the shallower field wins, then the tagged field, and a tie hides both.
func (f jsonField) isShadowedBy(other jsonField) bool {
	if f.jsonName != other.jsonName || slices.Equal(f.index, other.index) {
		return false
	}
	if len(f.index) != len(other.index) {
		return len(other.index) < len(f.index)
	}
	return other.tagged || !f.tagged
}

// candidateFields returns the fields of t that are not exempt. t is embedded at path within the types in outer.
func candidateFields(t reflect.Type, path []int, outer []reflect.Type) (fields []jsonField) {
	if slices.Contains(outer, t) {
		return nil
	}

	for i := range t.NumField() {
		field := t.Field(i)
		tag := strings.Split(field.Tag.Get("json"), ",")
		index := append(slices.Clone(path), i)
		embedsStruct := field.Anonymous && pointee(field.Type).Kind() == reflect.Struct

		switch {
		case field.Tag.Get("json") == "-":
		case embedsStruct && tag[0] == "":
			fields = append(fields, candidateFields(pointee(field.Type), index, append(outer, t))...)
		case embedsStruct || field.IsExported():
			fields = append(fields, jsonField{
				goName: field.Name, jsonName: cmp.Or(tag[0], field.Name), index: index, typeOf: lazyJSONType(field.Type),
				tagged: tag[0] != "", omitZero: slices.Contains(tag[1:], "omitzero"), isQuoted: slices.Contains(tag[1:], "string"),
				isIrregular: slices.Contains(tag[1:], "embed") || strings.ContainsAny(tag[0], "\\'\"`"),
			})
		case !isBookkeeping(t, field):
			fields = append(fields, jsonField{goName: field.Name, index: index})
		}
	}
	return fields
}

// isBookkeeping reports whether an unexported field of owner holds no data: padding, a lock, or the internal state of a
// protobuf message.
func isBookkeeping(owner reflect.Type, field reflect.StructField) bool {
	isMessage := implements[proto.Message](reflect.PointerTo(owner))
	isGenerated := isMessage && slices.Contains([]string{"state", "sizeCache", "unknownFields"}, field.Name)
	return field.Name == "_" || field.Type.Size() == 0 || isGenerated || isLock(owner) || isLock(pointee(field.Type))
}

func isLock(t reflect.Type) bool { return t.PkgPath() == "sync" && t != reflect.TypeFor[sync.Map]() }

// pointee returns the type that t points to, or t if it is not a pointer.
func pointee(t reflect.Type) reflect.Type {
	if t.Kind() == reflect.Pointer {
		return t.Elem()
	}
	return t
}
