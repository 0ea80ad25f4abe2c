package kvstore

// Detects content that encoding/json drops without an error.

import (
	"cmp"
	"fmt"
	"reflect"
	"unicode/utf8"
)

const excludeRemedy = `exclude it with the tag json:"-"`

// loss describes the part of a value that its JSON text does not hold.
type loss struct {
	path    string // in Go syntax, such as .Items[2]
	problem string
}

// within returns the loss as seen from the value that has the lossy part at path.
func (l *loss) within(path string) *loss { return &loss{path + l.path, l.problem} }

// lossFinder inspects one value that has been encoded.
type lossFinder struct {
	readsBack     bool // decode each part that has an unmarshaling method, and compare the result
	checksStrings bool // also visit the parts whose type can lose nothing but invalid UTF-8
	// The strings and numbers that have read back equal. Such types are mostly enumerations, whose values repeat.
	verified map[any]bool
}

// find visits only what the encoder has visited. It terminates because the encoder rejects cycles.
func (f *lossFinder) find(value reflect.Value) *loss {
	for value.Kind() == reflect.Pointer || value.Kind() == reflect.Interface {
		value = value.Elem()
	}
	if !value.IsValid() {
		return nil
	}
	return f.findAs(jsonTypeOf(value.Type()), value)
}

// findAs is like find, for a caller that has the description of value's type.
func (f *lossFinder) findAs(t *jsonType, value reflect.Value) *loss {
	if !f.checksStrings && !t.mayLose() {
		return nil
	}
	if value.Kind() == reflect.Pointer || value.Kind() == reflect.Interface {
		return f.find(value)
	}

	usesMarshaler := t.hasValueMarshaler || t.hasMarshaler && value.CanAddr()
	if t.hasUnmarshaler && f.readsBack && !t.isTrusted && usesMarshaler == t.hasMarshaler && value.CanInterface() {
		return f.findByReadingBack(value)
	}
	if usesMarshaler {
		return nil
	}

	switch value.Kind() {
	case reflect.String:
		if !utf8.ValidString(value.String()) {
			return &loss{problem: "is not UTF-8, so bytes would be replaced; use []byte or strings.ToValidUTF8"}
		}
	case reflect.Slice, reflect.Array:
		return f.findInList(t, value)
	case reflect.Map:
		return f.findInMap(t, value)
	case reflect.Struct:
		return cmp.Or(findHiddenState(t, value), f.findInFields(t, value))
	}
	return nil
}

func (f *lossFinder) findByReadingBack(value reflect.Value) *loss {
	isScalar := value.Kind() == reflect.String || value.CanInt() || value.CanUint()
	if isScalar && f.verified[value.Interface()] {
		return nil
	}

	text, err := marshalValue(value)
	var decoded reflect.Value
	if err == nil {
		decoded, err = unmarshalAs(value.Type(), text)
	}
	if err != nil {
		return &loss{problem: fmt.Sprintf("would not read back as a %v: %v; correct the value or the type's JSON methods", value.Type(), err)}
	}
	if path, differs := findDifference(value, decoded); differs {
		remedy := fmt.Sprintf("correct the value or the JSON methods of %v, or %s", value.Type(), excludeRemedy)
		return &loss{path, "would read back changed; " + remedy}
	}

	if isScalar {
		if f.verified == nil {
			f.verified = map[any]bool{}
		}
		f.verified[value.Interface()] = true
	}
	return nil
}

func (f *lossFinder) findInList(t *jsonType, list reflect.Value) *loss {
	if t.element().Type == reflect.TypeFor[byte]() {
		return nil
	}

	for i := range list.Len() {
		if found := f.findAs(t.element(), list.Index(i)); found != nil {
			return found.within(fmt.Sprintf("[%d]", i))
		}
	}
	return nil
}

func (f *lossFinder) findInMap(t *jsonType, members reflect.Value) *loss {
	keyType := jsonTypeOf(t.Key())
	checksKeys := f.checksStrings || keyType.mayLose()
	for member := members.MapRange(); member.Next(); {
		found := f.findAs(t.element(), member.Value())
		if checksKeys && found == nil {
			found = f.findAs(keyType, member.Key())
		}
		if found != nil {
			return found.within(fmt.Sprintf("[%#v]", member.Key()))
		}
	}
	return nil
}

func (f *lossFinder) findInFields(t *jsonType, value reflect.Value) *loss {
	for i := range t.fields {
		field := &t.fields[i]
		// The lookup fails at a nil embedded pointer, which the encoder skips too.
		member, err := value.FieldByIndexErr(field.index)
		if err != nil || field.omitZero && isZero(member) {
			continue
		}
		if found := f.findAs(field.typeOf(), member); found != nil {
			return found.within("." + field.goName)
		}
	}
	return nil
}

// findHiddenState finds a struct's unexported or shadowed field that is set.
func findHiddenState(t *jsonType, value reflect.Value) *loss {
	if t.isOpaqueError() && (value.CanAddr() || implements[error](t.Type)) {
		return &loss{problem: "is an error, which would be stored as {}; store the result of its Error method"}
	}

	for _, field := range t.hiddenFields {
		member, err := value.FieldByIndexErr(field.index)
		switch {
		case err != nil || isEmpty(member):
		case t.hasMarshaler:
			return &loss{problem: fmt.Sprintf("has the type %v, whose marshaling method has a pointer receiver; use a pointer to it", t.Type)}
		case len(t.fields) == 0:
			return &loss{problem: fmt.Sprintf(
				"has the type %v, which would be stored as {}; export its fields, give it a MarshalJSON method, or %s", t.Type, excludeRemedy)}
		case field.jsonName == "":
			return &loss{"." + field.goName, "is set but unexported, so it would not be stored; export it, or " + excludeRemedy}
		default:
			return &loss{"." + field.goName, fmt.Sprintf(
				"is set, but another field has the JSON name %q, so it would not be stored; rename it, or %s", field.jsonName, excludeRemedy)}
		}
	}
	return nil
}

func isEmpty(value reflect.Value) bool {
	return value.IsZero() || (value.Kind() == reflect.Slice || value.Kind() == reflect.Map) && value.Len() == 0
}

// isZero reports whether the tag omitzero omits value.
func isZero(value reflect.Value) bool {
	if value.IsZero() || !value.CanInterface() {
		return value.IsZero()
	}

	receiver := value
	if value.Kind() == reflect.Interface {
		if value.Elem().Kind() == reflect.Pointer && value.Elem().IsNil() {
			return true
		}
	} else if value.Kind() != reflect.Pointer {
		// The method may have a pointer receiver.
		receiver = reflect.New(value.Type())
		receiver.Elem().Set(value)
	}

	custom, ok := receiver.Interface().(interface{ IsZero() bool })
	return ok && custom.IsZero()
}
