package kvstore

// Encodes the value of an update, which keeps what the application's type has not decoded.
//
// The three-way merge needs the stored document as the type encodes it, which costs as much as the read and the write
// together. An update therefore follows the type down to the parts that differ, and merges only those.

import (
	"fmt"
	"reflect"
)

// encodeUpdate returns the JSON text that stores value in the place of entry, which may be nil.
func encodeUpdate(entry *Entry, value any) (string, error) {
	text, err := encode(value)
	if err != nil {
		return "", err
	}
	return mergeUpdate(entry, value, text)
}

// mergeUpdate is like encodeUpdate, for a value that has been encoded as text.
func mergeUpdate(entry *Entry, value any, text string) (string, error) {
	if entry == nil || entry.Text == text || entry.Text == "null" {
		return text, nil
	}

	var valueType *jsonType
	if value != nil {
		valueType = jsonTypeOf(reflect.TypeOf(value))
	}
	readType := entry.typeOfRead(valueType)
	if readType == nil {
		return text, nil
	}

	parser := jsonParsers.Get().(*jsonParser)
	defer parser.release()

	var conflict *mergeConflict
	if stored, written := parser.parse(entry.Text), parser.parse(text); readType == valueType {
		document := mergedDocument{make([]byte, 0, len(entry.Text)+len(text)/8)}
		conflict = document.update(readType, stored, written)
		text = stringOf(document.text)
	} else {
		conflict = checkReplacement(readType, value, stored, written)
	}

	if conflict != nil {
		failure := invalid(reasonInvalidValue,
			"cannot update %q: the part at %q %s; use a patch, or replace the document with WithIfVersion or PutText",
			entry.Key, conflict.pointer, conflict.problem)
		failure.Metadata = map[string]string{"key": entry.Key}
		return "", failure
	}
	return text, nil
}

// checkReplacement rejects a value of another type than the read, if stored data would be lost that the read has not shown.
func checkReplacement(readType *jsonType, value any, stored, written *jsonNode) *mergeConflict {
	base, conflict := reencode(readType, stored.text)
	if conflict != nil {
		return conflict
	}

	pointer, isHidden := findDropped(readType, stored, base, anyDropped)
	if _, isDropped := findDropped(nil, stored, written, anyDropped); !isHidden || !isDropped && stored.text[0] == written.text[0] {
		return nil
	}
	problem := fmt.Sprintf("cannot be kept, because the entry was read as %v, and the value has the type %T", readType.Type, value)
	return &mergeConflict{pointer, problem}
}

// reencode decodes text as a t, and encodes the result.
func reencode(t *jsonType, text string) (*jsonNode, *mergeConflict) {
	value, err := unmarshalAs(t.Type, text)
	if err == nil {
		text, err = marshalValue(value)
	}
	if err != nil {
		return nil, &mergeConflict{problem: fmt.Sprintf("cannot be decoded and encoded as %v: %v", t.Type, err)}
	}
	return parseJSON(text), nil
}

// update appends the merge of two parts that have the type t.
func (d *mergedDocument) update(t *jsonType, stored, written *jsonNode) *mergeConflict {
	switch {
	case isUnchanged(t, stored, written):
		d.append(stored.text)
		return nil
	case t.isUntyped():
		d.append(written.text)
		return nil
	case t.isRegular && t.Kind() == reflect.Slice && stored.isArray() && written.isArray():
		return d.updateElements(t, stored, written)
	case t.isRegular && stored.isObject() && written.isObject():
		if counterparts, unknown, ok := pairMembers(t, stored, written); ok {
			return d.updateMembers(t, counterparts, unknown, written)
		}
	}
	return d.mergeAndReadBack(t, stored, written)
}

// isUnchanged reports whether written is certainly stored without its unknown members.
func isUnchanged(t *jsonType, stored, written *jsonNode) bool {
	switch {
	case stored.text == written.text:
		return true
	case t == nil || !t.isRegular:
		return false
	case stored.isArray() && written.isArray() && len(stored.children) == len(written.children):
		for i := range stored.children {
			if !isUnchanged(t.element(), &stored.children[i], &written.children[i]) {
				return false
			}
		}
		return true
	case stored.isObject() && written.isObject() && t.Kind() == reflect.Struct:
		return hasUnchangedFields(t, stored.children, written.children)
	}
	return false
}

func hasUnchangedFields(t *jsonType, stored, written []jsonNode) bool {
	for i := range stored {
		member := &stored[i]
		if len(written) > 0 && member.quotedName == written[0].quotedName {
			if member.text != written[0].text && !isUnchanged(t.member(member.name()), member, &written[0]) {
				return false
			}
			written = written[1:]
		} else if t.member(member.name()) != nil {
			return false
		}
	}
	return len(written) == 0
}

// pairMembers returns the stored members that have been written again, and those that t does not know. It fails if a
// member cannot be updated on its own, because it is removed, duplicated or spelled differently, or because its decoding
// depends on the field: a null may become a nil pointer or a zero, and a tag may quote a number.
func pairMembers(t *jsonType, stored, written *jsonNode) (counterparts map[string]*jsonNode, unknown []*jsonNode, ok bool) {
	writtenMembers := written.members()
	counterparts = make(map[string]*jsonNode, len(writtenMembers))

	for i := range stored.children {
		member := &stored.children[i]
		name := member.name()
		next, field := writtenMembers[name], t.fieldsByName[name]
		isKnown := t.member(name) != nil

		switch {
		case !isKnown && next == nil:
			unknown = append(unknown, member)
		case !isKnown || next == nil || counterparts[name] != nil:
			return nil, nil, false
		case (member.text == "null" || field != nil && field.isQuoted) && member.text != next.text:
			return nil, nil, false
		default:
			counterparts[name] = member
		}
	}
	return counterparts, unknown, true
}

func (d *mergedDocument) updateMembers(
	t *jsonType, counterparts map[string]*jsonNode, unknown []*jsonNode, written *jsonNode,
) *mergeConflict {
	d.append("{")
	for i := range written.children {
		member := &written.children[i]
		stored := counterparts[member.name()]
		if stored == nil {
			d.appendMember(member)
			continue
		}

		d.text = appendName(d.text, member)
		if conflict := d.update(t.member(member.name()), stored, member); conflict != nil {
			return conflict.within(pointerTo(member))
		}
	}
	for _, member := range unknown {
		d.appendMember(member)
	}
	d.append("}")
	return nil
}

// updateElements keeps the unchanged elements at both ends of a slice, and merges those in between.
func (d *mergedDocument) updateElements(t *jsonType, stored, written *jsonNode) *mergeConflict {
	before, after := stored.children, written.children
	for len(before) > 0 && len(after) > 0 && isUnchanged(t.element(), &before[0], &after[0]) {
		before, after = before[1:], after[1:]
	}
	head := stored.children[:len(stored.children)-len(before)]
	for len(before) > 0 && len(after) > 0 && isUnchanged(t.element(), &before[len(before)-1], &after[len(after)-1]) {
		before, after = before[:len(before)-1], after[:len(after)-1]
	}
	tail := stored.children[len(head)+len(before):]

	var middle mergedDocument
	if conflict := middle.mergeAndReadBack(t, arrayOf(before), arrayOf(after)); conflict != nil {
		return conflict
	}
	d.text = appendArray(d.text, head, parseJSON(stringOf(middle.text)).children, tail)
	return nil
}

func arrayOf(elements []jsonNode) *jsonNode {
	return &jsonNode{text: stringOf(appendArray(nil, elements)), children: elements}
}

func appendArray(text []byte, runs ...[]jsonNode) []byte {
	text = append(text, '[')
	for _, elements := range runs {
		for i := range elements {
			text = appendElement(text, elements[i].text)
		}
	}
	return append(text, ']')
}

// mergeAndReadBack appends the three-way merge of two parts, and checks that the type would read it as the written part.
func (d *mergedDocument) mergeAndReadBack(t *jsonType, stored, written *jsonNode) *mergeConflict {
	base, conflict := reencode(t, stored.text)
	if conflict != nil {
		return conflict
	}

	start := len(d.text)
	if conflict := d.merge(t, stored, base, written); conflict != nil {
		return conflict
	}
	if merged := string(d.text[start:]); merged != written.text && !readsBackAs(t, merged, written) {
		return &mergeConflict{problem: "would not read back as the new value if its unknown members were kept"}
	}
	return nil
}

func readsBackAs(t *jsonType, merged string, written *jsonNode) bool {
	actual, err := unmarshalAs(t.Type, merged)
	if err != nil {
		return false
	}
	if text, err := marshalValue(actual); err == nil && (text == written.text || parseJSON(text).equals(written)) {
		return true
	}

	// Equal values may have different texts, such as sets in an arbitrary order.
	expected, err := unmarshalAs(t.Type, written.text)
	if err != nil {
		return false
	}
	_, differs := findDifference(expected, actual)
	return !differs
}
