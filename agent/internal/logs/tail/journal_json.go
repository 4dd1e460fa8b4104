package tail

import (
	"bytes"
	"encoding/json"
	"slices"
)

// A jsonMember is a member of a JSON object. Escapes are not decoded; the names of journal fields have none.
type jsonMember struct{ name, value []byte }

type jsonObject []jsonMember

// get returns the value of the last member with the given name, or nil.
func (o jsonObject) get(name string) json.RawMessage {
	for _, m := range slices.Backward(o) {
		if string(m.name) == name {
			return m.value
		}
	}
	return nil
}

// splitObject appends the members of the JSON object b to o, and reports whether b is a valid object. It is several
// times as fast as decoding into a map, and does not allocate.
func splitObject(o jsonObject, b []byte) (_ jsonObject, ok bool) {
	if !json.Valid(b) {
		return nil, false
	}
	if b = bytes.TrimSpace(b); b[0] != '{' {
		return nil, false
	}
	var name []byte
	depth, valueStart := 0, 0 // valueStart is 0 until the colon after a name
	for i := 0; i < len(b); i++ {
		switch c := b[i]; c {
		case '"':
			start := i + 1
			for i++; b[i] != '"'; i++ {
				if b[i] == '\\' {
					i++
				}
			}
			if valueStart == 0 {
				name = b[start:i]
			}
		case ':':
			if depth == 1 {
				valueStart = i + 1
			}
		case '{', '[':
			depth++
		case '}', ']', ',':
			if depth == 1 && valueStart > 0 {
				o, valueStart = append(o, jsonMember{name, bytes.TrimSpace(b[valueStart:i])}), 0
			}
			if c != ',' {
				depth--
			}
		}
	}
	return o, true
}
