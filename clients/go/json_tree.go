package kvstore

// A parsed JSON text whose parts refer to the original text, so that they can be compared and copied exactly.

import (
	"encoding/json/jsontext"
	"hash/maphash"
	"slices"
	"strings"
	"sync"
)

// jsonNode is a part of a JSON text.
type jsonNode struct {
	text       string
	quotedName string     // set for the member of an object
	children   []jsonNode // the members or elements
	cachedHash uint64
}

// parseJSON parses a text that encoding/json has written or accepted. It does not validate again, which makes it several
// times faster than a jsontext.Decoder.
func parseJSON(text string) *jsonNode { return new(jsonParser).parse(text) }

type jsonParser struct {
	text   string
	offset int
	stack  []jsonNode // the children of the objects and arrays that are open
	arena  []jsonNode // the children of those that are complete
}

// jsonParsers lets updates reuse the memory of their trees, which is several times that of the texts.
var jsonParsers = sync.Pool{New: func() any { return new(jsonParser) }}

// release invalidates all trees of the parser, and returns it to jsonParsers.
func (p *jsonParser) release() {
	p.arena = p.arena[:0]
	jsonParsers.Put(p)
}

func (p *jsonParser) parse(text string) *jsonNode {
	p.text, p.offset = text, 0
	root := new(jsonNode)
	root.text, root.children = p.value()
	return root
}

func (p *jsonParser) value() (text string, children []jsonNode) {
	first := p.skipSeparators()
	start := p.offset
	switch first {
	case '{', '[':
		children = p.children(first == '{')
	case '"':
		p.offset = stringEnd(p.text, start)
	default:
		p.offset = literalEnd(p.text, start)
	}
	return p.text[start:p.offset], children
}

func (p *jsonParser) children(haveNames bool) []jsonNode {
	first := len(p.stack)
	p.offset++
	for next := p.skipSeparators(); next != '}' && next != ']' && next != 0; next = p.skipSeparators() {
		start := p.offset
		if haveNames {
			p.offset = stringEnd(p.text, start)
		}
		name := p.text[start:p.offset]

		text, children := p.value()
		p.stack = append(p.stack, jsonNode{text: text, quotedName: name, children: children})
	}
	p.offset = min(p.offset+1, len(p.text))

	start := len(p.arena)
	p.arena, p.stack = append(p.arena, p.stack[first:]...), p.stack[:first]
	return slices.Clip(p.arena[start:])
}

// skipSeparators returns the first byte of the next token, or 0 at the end of the text.
func (p *jsonParser) skipSeparators() byte {
	for ; p.offset < len(p.text); p.offset++ {
		if next := p.text[p.offset]; next > ' ' && next != ',' && next != ':' {
			return next
		}
	}
	return 0
}

// stringEnd returns the offset after the string whose opening quote is at start.
func stringEnd(text string, start int) int {
	for end := start + 1; ; {
		length := strings.IndexByte(text[end:], '"')
		if length < 0 {
			return len(text)
		}
		end += length + 1

		isEscaped := false
		for i := end - 2; i > start && text[i] == '\\'; i-- {
			isEscaped = !isEscaped
		}
		if !isEscaped {
			return end
		}
	}
}

// literalEnd returns the offset after the number, boolean or null at start.
func literalEnd(text string, start int) int {
	end := min(start+1, len(text))
	for end < len(text) && text[end] > ' ' && text[end] != ',' && text[end] != '}' && text[end] != ']' {
		end++
	}
	return end
}

func (n *jsonNode) isObject() bool { return strings.HasPrefix(n.text, "{") }

func (n *jsonNode) isArray() bool { return strings.HasPrefix(n.text, "[") }

func (n *jsonNode) isNumber() bool { return n.text != "" && startsNumber(n.text[0]) }

func (n *jsonNode) name() string { return unquote(n.quotedName) }

func unquote(quoted string) string {
	if len(quoted) >= 2 && strings.IndexByte(quoted, '\\') < 0 {
		return quoted[1 : len(quoted)-1]
	}

	// The only error is a lone surrogate, which becomes U+FFFD as it does in encoding/json.
	text, _ := jsontext.AppendUnquote(nil, quoted)
	return string(text)
}

// members indexes an object's members by name. Of several with one name, the last counts.
func (n *jsonNode) members() map[string]*jsonNode {
	members := make(map[string]*jsonNode, len(n.children))
	for i := range n.children {
		members[n.children[i].name()] = &n.children[i]
	}
	return members
}

// equals compares two parts as data, which ignores white space, escapes, the notation of numbers and the order of members.
func (n *jsonNode) equals(other *jsonNode) bool {
	return n.text == other.text || n.hash() == other.hash()
}

// The seed is random, so no input is more likely to collide than 1 in 2^64.
var jsonHashSeed = maphash.MakeSeed()

func (n *jsonNode) hash() uint64 {
	if n.cachedHash == 0 {
		n.cachedHash = n.computeHash()
	}
	return n.cachedHash
}

func (n *jsonNode) computeHash() (sum uint64) {
	mix := func(a, b uint64) uint64 { return maphash.Comparable(jsonHashSeed, [2]uint64{a, b}) }
	switch {
	case n.isObject():
		for i := range n.children {
			sum += mix(maphash.String(jsonHashSeed, n.children[i].name()), n.children[i].hash())
		}
		return mix('{', sum)
	case n.isArray():
		for i := range n.children {
			sum = mix(sum, n.children[i].hash())
		}
		return mix('[', sum)
	case n.isNumber():
		return maphash.Comparable(jsonHashSeed, parseDecimal(n.text))
	case strings.HasPrefix(n.text, `"`):
		return mix('"', maphash.String(jsonHashSeed, unquote(n.text)))
	}
	return maphash.String(jsonHashSeed, n.text)
}

// appendElement appends text to an open array.
func appendElement(array []byte, text string) []byte {
	if last := array[len(array)-1]; last != '[' && last != '{' {
		array = append(array, ',')
	}
	return append(array, text...)
}

// appendName appends the name of member to an open object.
func appendName(object []byte, member *jsonNode) []byte {
	return append(appendElement(object, member.quotedName), ':')
}

// pointerTo returns the JSON Pointer from an object to its member.
func pointerTo(member *jsonNode) string {
	return string(jsontext.Pointer("").AppendToken(member.name()))
}
