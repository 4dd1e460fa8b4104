package maillog

import (
	"bytes"
	"unicode/utf8"
)

// journalDecoder decodes the output of `journalctl -o json`, which has one object per line. A value is a string, null,
// an array of bytes (for text that is not UTF-8 or has control bytes), or an array of values (for a repeated field).
// JSON escaping keeps client text from ending a string.
//
// Any local user can write a record with any SYSLOG_IDENTIFIER, but only journald sets the fields that begin with _.
// Records with the _UID of a regular user (1000 and up) are therefore ignored, as are records with a repeated field.
// Package tail reads the live journal and checks more strictly, because it knows the mail server's user.
type journalDecoder struct {
	buf          []byte                // decoded MESSAGE, reused between lines
	timestampBuf [maxTimestampLen]byte // buffer for a timestamp that was converted to a standard layout
}

// maxJournalMessageLen is the maximum number of bytes decoded from a MESSAGE field.
const maxJournalMessageLen = 8 << 10

func (r *journalDecoder) parse(b []byte, h *header) bool {
	var msg, ident, pid, uid, at, raw []byte
	for fields, ok := jsonObjectBody(b); ; {
		if !ok {
			return false
		}
		if len(fields) == 0 {
			break
		}
		var key, value []byte
		if key, value, fields, ok = cutJSONField(fields); !ok {
			return false
		}
		var field *[]byte
		switch string(key) {
		case `"MESSAGE"`:
			field = &msg
		case `"SYSLOG_RAW"`:
			field = &raw
		case `"SYSLOG_IDENTIFIER"`:
			field = &ident
		case `"_PID"`:
			field = &pid
		case `"_UID"`:
			field = &uid
		case `"__REALTIME_TIMESTAMP"`:
			field = &at
		}
		if field != nil {
			if *field != nil {
				return false
			}
			*field = value
		}
	}
	if msg == nil {
		return false
	}
	var ok bool
	if h.tag, ok = unquoteSimple(ident); !ok {
		return false
	}
	if h.timestamp, ok = unquoteSimple(at); !ok {
		return false
	}
	if pid != nil {
		h.pid, _ = unquoteSimple(pid)
	}
	if uid != nil {
		if u, ok := unquoteSimple(uid); !ok || len(u) > 3 {
			return false
		}
	}
	if h.msg, ok = r.decodeValue(msg); !ok {
		return false
	}
	h.truncated = raw != nil
	h.timestampKind = timestampMicro
	h.expandRepeated()
	return true
}

// jsonObjectBody returns the text between the braces of a JSON object, for use with cutJSONField.
func jsonObjectBody(b []byte) (fields []byte, ok bool) {
	if b = bytes.TrimRight(b, " \t\r\n"); len(b) < 2 || b[0] != '{' || b[len(b)-1] != '}' {
		return nil, false
	}
	return skipWhitespace(b[1 : len(b)-1]), true
}

// cutJSONField removes the first field and its trailing comma from b. key and value keep their quotes.
func cutJSONField(b []byte) (key, value, rest []byte, ok bool) {
	if key, b, ok = cutJSONValue(b); !ok || key[0] != '"' {
		return nil, nil, nil, false
	}
	if b = skipWhitespace(b); len(b) == 0 || b[0] != ':' {
		return nil, nil, nil, false
	}
	if value, b, ok = cutJSONValue(skipWhitespace(b[1:])); !ok {
		return nil, nil, nil, false
	}
	if b = skipWhitespace(b); len(b) > 0 {
		if b[0] != ',' {
			return nil, nil, nil, false
		}
		b = skipWhitespace(b[1:])
	}
	return key, value, b, true
}

func skipWhitespace(b []byte) []byte {
	for len(b) > 0 && (b[0] == ' ' || b[0] == '\t') {
		b = b[1:]
	}
	return b
}

// cutJSONValue removes the first JSON value from b: a string with its quotes, a flat array or object, a number or a
// keyword.
func cutJSONValue(b []byte) (value, rest []byte, ok bool) {
	if len(b) == 0 {
		return nil, nil, false
	}
	end := byte(0)
	switch b[0] {
	case '"':
		end = '"'
	case '[':
		end = ']'
	case '{':
		end = '}'
	default:
		n := 0
		for n < len(b) && b[n] != ',' && b[n] != '}' && b[n] != ' ' {
			n++
		}
		return b[:n], b[n:], n > 0
	}
	quoted := end == '"'
	for i := 1; i < len(b); i++ {
		switch c := b[i]; {
		case c == '\\' && quoted:
			i++
		case c == end && (end == '"' || !quoted):
			return b[:i+1], b[i+1:], true
		case c == '"':
			quoted = !quoted
		case (c == '[' || c == '{') && !quoted:
			return nil, nil, false // nested values, such as an array of byte arrays, are unsupported
		}
	}
	return nil, nil, false
}

// unquoteSimple returns the contents of a JSON string. It fails if the string contains escapes.
func unquoteSimple(b []byte) ([]byte, bool) {
	if len(b) < 2 || b[0] != '"' || bytes.IndexByte(b, '\\') >= 0 {
		return nil, false
	}
	return b[1 : len(b)-1], true
}

// decodeValue returns the text of a JSON string or byte array. The result is valid until the next call.
func (r *journalDecoder) decodeValue(b []byte) ([]byte, bool) {
	switch b[0] {
	case '[':
		return r.decodeByteArray(b[1:])
	case '"':
		if b = b[1 : len(b)-1]; bytes.IndexByte(b, '\\') < 0 {
			return b, true
		}
		return r.unescape(b)
	}
	return nil, false // the value is null if journald omitted it as too large
}

// decodeByteArray decodes a JSON array of byte values, such as "72, 105]". b starts after the opening bracket.
func (r *journalDecoder) decodeByteArray(b []byte) ([]byte, bool) {
	out, n, digits := r.buf[:0], 0, 0
	for _, c := range b {
		switch {
		case isDigit(c) && digits < 3:
			n, digits = n*10+int(c-'0'), digits+1
		case c == ' ' && digits == 0:
		case (c == ',' || c == ']') && digits > 0 && n < 256:
			if len(out) < maxJournalMessageLen {
				out = append(out, byte(n))
			}
			n, digits = 0, 0
		default:
			return nil, false
		}
	}
	r.buf = out
	return out, true
}

// unescape decodes the contents of a JSON string that contains escapes.
func (r *journalDecoder) unescape(b []byte) ([]byte, bool) {
	out := r.buf[:0]
	for i := 0; i < len(b) && len(out) < maxJournalMessageLen; i++ {
		if b[i] != '\\' {
			out = append(out, b[i])
			continue
		}
		if i++; i == len(b) {
			return nil, false
		}
		switch b[i] {
		case 'n':
			out = append(out, '\n')
		case 't':
			out = append(out, '\t')
		case 'r':
			out = append(out, '\r')
		case 'b':
			out = append(out, '\b')
		case 'f':
			out = append(out, '\f')
		case '"', '\\', '/':
			out = append(out, b[i])
		case 'u':
			if i+4 >= len(b) {
				return nil, false
			}
			v := rune(0)
			for _, c := range b[i+1 : i+5] {
				if !isHex(c) {
					return nil, false
				}
				v = v<<4 | rune(unhex(c))
			}
			out = utf8.AppendRune(out, v) // surrogates become U+FFFD, which is harmless because no pattern contains them
			i += 4
		default:
			return nil, false
		}
	}
	r.buf = out
	return out, true
}
