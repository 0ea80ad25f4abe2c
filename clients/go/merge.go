package kvstore

// The three-way merge of an update; see "Updates" in clients/SPECIFICATION.md. Its inputs are the stored part, the base
// (the stored part after decoding and encoding it through the application's type), and the part that the application wrote.

import (
	"slices"
	"strconv"
	"strings"
	"unicode"
)

// mergeConflict is the reason why an update cannot keep the stored data.
type mergeConflict struct {
	pointer string
	problem string
}

// within returns the conflict as seen from the document that has the conflicting part at pointer.
func (c *mergeConflict) within(pointer string) *mergeConflict {
	return &mergeConflict{pointer + c.pointer, c.problem}
}

// mergedDocument is the output of a merge.
type mergedDocument struct{ text []byte }

func (d *mergedDocument) append(text string) { d.text = append(d.text, text...) }

func (d *mergedDocument) appendMember(member *jsonNode) {
	d.text = append(appendName(d.text, member), member.text...)
}

// merge appends stored, with the differences between base and written. The type t may be nil.
func (d *mergedDocument) merge(t *jsonType, stored, base, written *jsonNode) *mergeConflict {
	switch {
	case stored.text == base.text:
		d.append(written.text)
	case stored.isObject() && base.isObject() && written.isObject():
		return d.mergeObjects(t, stored, base, written)
	case stored.isArray() && base.isArray() && written.isArray():
		return d.mergeArrays(t.elementType(), stored, base, written)
	case base.equals(written):
		d.append(stored.text)
	default:
		d.append(written.text)
	}
	return nil
}

// mergeObjects appends the written members in their order, and then the members that the type does not know.
func (d *mergedDocument) mergeObjects(t *jsonType, stored, base, written *jsonNode) *mergeConflict {
	baseMembers := base.members()
	known, unknown := groupMembers(stored, baseMembers, written.members())

	d.append("{")
	for i := range written.children {
		member := &written.children[i]
		if conflict := d.mergeMember(t.member(member.name()), known[member.name()], baseMembers[member.name()], member); conflict != nil {
			return conflict.within(pointerTo(member))
		}
	}
	for _, member := range unknown {
		d.appendMember(member)
	}
	d.append("}")
	return nil
}

// mergeMember appends one written member, under its stored name. The base is nil if the type has omitted the member.
func (d *mergedDocument) mergeMember(t *jsonType, stored []*jsonNode, base, written *jsonNode) *mergeConflict {
	if len(stored) == 0 {
		d.appendMember(written)
		return nil
	}
	if len(stored) > 1 && base != nil && base.equals(written) {
		for _, duplicate := range stored {
			d.appendMember(duplicate)
		}
		return nil
	}

	last := stored[len(stored)-1]
	if slices.ContainsFunc(stored, func(other *jsonNode) bool { return other.name() != last.name() }) {
		return &mergeConflict{problem: "is stored under several names that differ only in case"}
	}

	d.text = appendName(d.text, last)
	if base == nil {
		// The type has omitted the member as empty, but an object may still have unknown members.
		base = &jsonNode{text: "{}"}
		if !last.isObject() || !written.isObject() {
			d.append(written.text)
			return nil
		}
	}
	return d.merge(t, last, base, written)
}

// groupMembers assigns each stored member to its name in one of the encoded objects. Like encoding/json, it prefers an
// exact match, and otherwise ignores case.
func groupMembers(stored *jsonNode, encoded ...map[string]*jsonNode) (known map[string][]*jsonNode, unknown []*jsonNode) {
	known = make(map[string][]*jsonNode, len(stored.children))
	var byFoldedName map[string]string

	for i := range stored.children {
		member := &stored.children[i]
		name := member.name()
		isKnown := slices.ContainsFunc(encoded, func(members map[string]*jsonNode) bool { return members[name] != nil })
		if !isKnown {
			if byFoldedName == nil {
				byFoldedName = foldNames(encoded)
			}
			name, isKnown = byFoldedName[foldName(name)]
		}

		if isKnown {
			known[name] = append(known[name], member)
		} else {
			unknown = append(unknown, member)
		}
	}
	return known, unknown
}

func foldNames(objects []map[string]*jsonNode) map[string]string {
	names := map[string]string{}
	for _, members := range objects {
		for name := range members {
			names[foldName(name)] = name
		}
	}
	return names
}

// foldName returns equal results for the names that strings.EqualFold accepts.
func foldName(name string) string {
	return strings.Map(func(letter rune) rune {
		least := letter
		for other := unicode.SimpleFold(letter); other != letter; other = unicode.SimpleFold(other) {
			least = min(least, other)
		}
		return least
	}, name)
}

// mergeArrays replaces each written element that the base also has with its stored form.
func (d *mergedDocument) mergeArrays(element *jsonType, stored, base, written *jsonNode) *mergeConflict {
	sources, isPaired := pairElements(stored, base)
	if !isPaired {
		if !base.equals(written) {
			return &mergeConflict{problem: "has changed, and has elements that the type drops"}
		}
		d.append(stored.text)
		return nil
	}

	unused := positionsByHash(base)
	hasNewElement := false
	d.append("[")
	for i := range written.children {
		next := &written.children[i]
		positions := unused[next.hash()]
		if len(positions) == 0 {
			hasNewElement = true
			d.text = appendElement(d.text, next.text)
			continue
		}

		unused[next.hash()] = positions[1:]
		d.text = appendElement(d.text, "")
		if conflict := d.merge(element, sources[positions[0]], &base.children[positions[0]], next); conflict != nil {
			return conflict
		}
	}
	d.append("]")

	for i := range base.children {
		if positions := unused[base.children[i].hash()]; hasNewElement && len(positions) > 0 && i >= positions[0] {
			if pointer, found := findDropped(element, sources[i], &base.children[i], anyDropped); found {
				return &mergeConflict{problem: "has a changed element, whose unknown member or rounded number at " +
					strconv.Quote(pointer) + " would be lost"}
			}
		}
	}
	return nil
}

func positionsByHash(array *jsonNode) map[uint64][]int {
	positions := make(map[uint64][]int, len(array.children))
	for i := range array.children {
		hash := array.children[i].hash()
		positions[hash] = append(positions[hash], i)
	}
	return positions
}

// pairElements returns the stored element from which each element of base was decoded, unless the type has dropped
// some. Elements are paired by value where possible, because a set may reorder them, and otherwise in order.
func pairElements(stored, base *jsonNode) (sources []*jsonNode, isPaired bool) {
	sources = make([]*jsonNode, len(base.children))
	storedPositions, basePositions := positionsByHash(stored), positionsByHash(base)

	var transformed []*jsonNode
	for i := range stored.children {
		element := &stored.children[i]
		positions, isInBase := basePositions[element.hash()]
		switch {
		case !isInBase || len(positions) > len(storedPositions[element.hash()]):
			transformed = append(transformed, element)
		case len(positions) > 0:
			sources[positions[0]] = element
			basePositions[element.hash()] = positions[1:]
		}
	}

	for i := range sources {
		if sources[i] == nil && len(transformed) > 0 {
			sources[i], transformed = transformed[0], transformed[1:]
		} else if sources[i] == nil {
			sources[i] = &base.children[i]
		}
	}
	return sources, len(transformed) == 0
}

func anyDropped(_, _ *jsonNode) bool { return true }

// findDropped returns the JSON Pointer of a stored part that encoded lacks, or of a number that has another value there.
// It reports only the parts that isReported selects, whose second argument is nil for a missing part. A member that t
// knows may be missing, because the type omits it when it is empty.
func findDropped(t *jsonType, stored, encoded *jsonNode, isReported func(stored, encoded *jsonNode) bool) (pointer string, found bool) {
	switch {
	case stored.text == encoded.text:
	case stored.isNumber() && encoded.isNumber():
		return "", !stored.equals(encoded) && isReported(stored, encoded)
	case stored.isObject() && encoded.isObject():
		return findDroppedMember(t, stored, encoded, isReported)
	case stored.isArray() && encoded.isArray():
		sources, isPaired := pairElements(stored, encoded)
		if !isPaired {
			return "", isReported(stored, nil)
		}
		for i, source := range sources {
			if pointer, found := findDropped(t.elementType(), source, &encoded.children[i], isReported); found {
				return "/" + strconv.Itoa(i) + pointer, true
			}
		}
	}
	return "", false
}

func findDroppedMember(t *jsonType, stored, encoded *jsonNode, isReported func(stored, encoded *jsonNode) bool) (string, bool) {
	encodedMembers := encoded.members()
	known, missing := groupMembers(stored, encodedMembers)

	for i := range encoded.children {
		name := encoded.children[i].name()
		if spellings := known[name]; len(spellings) > 0 {
			member := spellings[len(spellings)-1]
			if pointer, found := findDropped(t.member(name), member, encodedMembers[name], isReported); found {
				return pointerTo(member) + pointer, true
			}
		}
	}

	for _, member := range missing {
		if memberType := t.member(member.name()); memberType == nil {
			if isReported(member, nil) {
				return pointerTo(member), true
			}
		} else if pointer, found := findDropped(memberType, member, &jsonNode{text: "{}"}, isReported); found {
			return pointerTo(member) + pointer, true
		}
	}
	return "", false
}
