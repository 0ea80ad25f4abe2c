package kvstore

import (
	"cmp"
	"reflect"
	"slices"
	"strings"
	"sync"
)

// jsonField is a struct field that encoding/json may write.
type jsonField struct {
	goName   string
	jsonName string
	index    []int // the path through embedded structs
	tagged   bool  // the tag sets the name
	omitZero bool
}

// jsonFieldCache maps a reflect.Type to its []jsonField. The program's types bound its size.
var jsonFieldCache sync.Map

// jsonFieldsOf returns the fields of a struct type that encoding/json writes, following the documentation of json.Marshal.
func jsonFieldsOf(t reflect.Type) []jsonField {
	if cached, ok := jsonFieldCache.Load(t); ok {
		return cached.([]jsonField)
	}

	var fields []jsonField
	candidates := candidateFields(t, nil, nil)
	for _, field := range candidates {
		if !slices.ContainsFunc(candidates, field.isHiddenBy) {
			fields = append(fields, field)
		}
	}

	jsonFieldCache.Store(t, fields)
	return fields
}

// isHiddenBy resolves a name conflict: the shallower field wins, then the tagged field, and a tie hides both.
func (f jsonField) isHiddenBy(other jsonField) bool {
	if f.jsonName != other.jsonName || slices.Equal(f.index, other.index) {
		return false
	}
	if len(f.index) != len(other.index) {
		return len(other.index) < len(f.index)
	}
	return other.tagged || !f.tagged
}

// candidateFields returns the exported fields of t, which is embedded at path within the types in outer.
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
				goName: field.Name, jsonName: cmp.Or(tag[0], field.Name), index: index,
				tagged: tag[0] != "", omitZero: slices.Contains(tag[1:], "omitzero"),
			})
		}
	}
	return fields
}

// pointee returns the type that t points to, or t if it is not a pointer.
func pointee(t reflect.Type) reflect.Type {
	if t.Kind() == reflect.Pointer {
		return t.Elem()
	}
	return t
}
