package kvstore

// Compares a Go value with the result of decoding its JSON text.

import (
	"fmt"
	"reflect"
)

// findDifference returns the path, in Go syntax, of a part of original that decoded does not have. Both have the same
// type. A nil slice or map equals an empty one, and the fields that a write exempts are ignored.
func findDifference(original, decoded reflect.Value) (path string, differs bool) {
	if original.CanAddr() && decoded.CanAddr() {
		return new(comparison).pointees(original.Addr(), decoded.Addr())
	}
	return new(comparison).values(original, decoded)
}

type comparison struct {
	// The pairs of pointers that have been entered, because an unmarshaling method can create a cycle.
	entered map[[2]uintptr]bool
}

func (c *comparison) values(a, b reflect.Value) (path string, differs bool) {
	if path, differs = c.parts(a, b); differs && a.CanInterface() && isEquivalent(a, b) {
		return "", false
	}
	return path, differs
}

func (c *comparison) parts(a, b reflect.Value) (path string, differs bool) {
	switch a.Kind() {
	case reflect.Pointer:
		if a.IsNil() || b.IsNil() {
			return "", a.IsNil() != b.IsNil()
		}
		return c.pointees(a, b)
	case reflect.Interface:
		if a.IsNil() || b.IsNil() || a.Elem().Type() != b.Elem().Type() {
			return "", !a.IsNil() || !b.IsNil()
		}
		return c.values(a.Elem(), b.Elem())
	case reflect.Slice, reflect.Array:
		return c.elements(a, b)
	case reflect.Map:
		return c.members(a, b)
	case reflect.Struct:
		return c.fields(a, b)
	case reflect.Func:
		return "", a.IsNil() != b.IsNil()
	default:
		return "", !a.Equal(b)
	}
}

func (c *comparison) pointees(a, b reflect.Value) (string, bool) {
	pair := [2]uintptr{a.Pointer(), b.Pointer()}
	if c.entered[pair] {
		return "", false
	}

	if c.entered == nil {
		c.entered = map[[2]uintptr]bool{}
	}
	c.entered[pair] = true
	return c.values(a.Elem(), b.Elem())
}

func (c *comparison) elements(a, b reflect.Value) (string, bool) {
	if a.Len() != b.Len() {
		return "", true
	}

	for i := range a.Len() {
		if path, differs := c.values(a.Index(i), b.Index(i)); differs {
			return fmt.Sprintf("[%d]%s", i, path), true
		}
	}
	return "", false
}

func (c *comparison) members(a, b reflect.Value) (string, bool) {
	for key, member := range a.Seq2() {
		path, differs := "", true
		if other := b.MapIndex(key); other.IsValid() {
			path, differs = c.values(member, other)
		}
		if differs {
			return fmt.Sprintf("[%#v]%s", key, path), true
		}
	}
	return "", a.Len() != b.Len()
}

func (c *comparison) fields(a, b reflect.Value) (string, bool) {
	t := jsonTypeOf(a.Type())
	for _, field := range t.fields {
		if path, differs := c.field(field, a, b); differs {
			return path, true
		}
	}

	// A marshaling method decides which of the unexported fields beside the exported ones are data.
	if t.hasMarshaler && len(t.fields) > 0 {
		return "", false
	}
	for _, field := range t.hiddenFields {
		// An unmarshaling method may derive a field that the original leaves empty.
		if member, err := a.FieldByIndexErr(field.index); !t.hasMarshaler && (err != nil || isEmpty(member)) {
			continue
		}
		if path, differs := c.field(field, a, b); differs {
			return path, true
		}
	}
	return "", false
}

func (c *comparison) field(field jsonField, a, b reflect.Value) (path string, differs bool) {
	// A lookup fails at a nil embedded pointer.
	original, originalErr := a.FieldByIndexErr(field.index)
	decoded, decodedErr := b.FieldByIndexErr(field.index)
	switch {
	case originalErr != nil:
	case decodedErr != nil:
		differs = !isEmpty(original)
	default:
		path, differs = c.values(original, decoded)
	}

	if !differs {
		return "", false
	}
	return "." + field.goName + path, true
}

// isEquivalent accepts values whose parts differ although nothing is lost: two times with different clocks or zones, or
// a struct in an interface and the map that it decodes to.
func isEquivalent(a, b reflect.Value) bool {
	if a.Kind() == reflect.Interface {
		return haveEqualJSON(a, b) && (&lossFinder{readsBack: true}).find(a) == nil
	}

	t := jsonTypeOf(a.Type())
	isOpaque := t.isTrusted || t.hasMarshaler && a.Kind() == reflect.Struct && len(t.fields) == 0
	return isOpaque && haveEqualJSON(a, b) || areEqualByMethod(a, b)
}

func haveEqualJSON(a, b reflect.Value) bool {
	left, leftErr := marshalValue(a)
	right, rightErr := marshalValue(b)
	return leftErr == nil && rightErr == nil && parseJSON(left).equals(parseJSON(right))
}

// areEqualByMethod uses a type's Equal or Cmp method, if it has one.
func areEqualByMethod(a, b reflect.Value) bool {
	if a.Kind() == reflect.Pointer && (a.IsNil() || b.IsNil()) {
		return false
	}

	// Constant names let the linker remove the program's other unused methods.
	for _, method := range []reflect.Value{a.MethodByName("Equal"), a.MethodByName("Cmp")} {
		if method.IsValid() && method.Type().NumIn() == 1 && method.Type().NumOut() == 1 && method.Type().In(0) == a.Type() {
			result := method.Call([]reflect.Value{b})[0].Interface()
			return result == true || result == 0
		}
	}
	return false
}
