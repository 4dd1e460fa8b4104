package maillog

import (
	"bytes"
	"unicode/utf8"
)

// record unpacks what `journalctl -o json` writes, one object a line. Its values are strings, null, numbers as arrays of
// bytes (text that is not UTF-8 or has control bytes), or arrays of these (a field that stands twice). Strings have
// JSON's escapes, so no text of a client can end its string.
//
// Any user of the host may write a record with any SYSLOG_IDENTIFIER. Fields that begin with _ are journald's own. So a
// record with the _UID of a person (1000 and up) is no log line. Neither is one with a field that stands twice. Package
// tail reads the live journal, knows the mail server's user, and is stricter.
type record struct {
	buf   []byte          // unpacked MESSAGE, at most recordMax bytes; kept for the next line
	stamp [longStamp]byte // a stamp in the usual form, see headers.monthFirst
}

// recordMax is how many bytes of a MESSAGE are read.
const recordMax = 8 << 10

func (r *record) split(b []byte, h *header) bool {
	var msg, ident, pid, uid, at, raw []byte
	for fields, ok := jsonObject(b); ; {
		if !ok {
			return false
		}
		if len(fields) == 0 {
			break
		}
		var key, value []byte
		if key, value, fields, ok = jsonField(fields); !ok {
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
	if h.tag, ok = plain(ident); !ok {
		return false
	}
	if h.stamp, ok = plain(at); !ok {
		return false
	}
	if pid != nil {
		h.pid, _ = plain(pid)
	}
	if uid != nil {
		if u, ok := plain(uid); !ok || len(u) > 3 {
			return false
		}
	}
	if h.msg, ok = r.unpack(msg); !ok {
		return false
	}
	h.cut = raw != nil
	h.kind = stampMicro
	h.repeat()
	return true
}

// jsonObject returns what stands between the braces of one object, for jsonField.
func jsonObject(b []byte) (fields []byte, ok bool) {
	if b = bytes.TrimRight(b, " \t\r\n"); len(b) < 2 || b[0] != '{' || b[len(b)-1] != '}' {
		return nil, false
	}
	return skipBlank(b[1 : len(b)-1]), true
}

// jsonField cuts one field off, with the quotes of its name and value, and the comma behind it.
func jsonField(b []byte) (key, value, rest []byte, ok bool) {
	if key, b, ok = jsonRaw(b); !ok || key[0] != '"' {
		return nil, nil, nil, false
	}
	if b = skipBlank(b); len(b) == 0 || b[0] != ':' {
		return nil, nil, nil, false
	}
	if value, b, ok = jsonRaw(skipBlank(b[1:])); !ok {
		return nil, nil, nil, false
	}
	if b = skipBlank(b); len(b) > 0 {
		if b[0] != ',' {
			return nil, nil, nil, false
		}
		b = skipBlank(b[1:])
	}
	return key, value, b, true
}

func skipBlank(b []byte) []byte {
	for len(b) > 0 && (b[0] == ' ' || b[0] == '\t') {
		b = b[1:]
	}
	return b
}

// jsonRaw cuts one value off: a string with its quotes, a flat array or object, a number or a word.
func jsonRaw(b []byte) (value, rest []byte, ok bool) {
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
			return nil, nil, false // an array of byte arrays
		}
	}
	return nil, nil, false
}

// plain is the text of a string without escapes.
func plain(b []byte) ([]byte, bool) {
	if len(b) < 2 || b[0] != '"' || bytes.IndexByte(b, '\\') >= 0 {
		return nil, false
	}
	return b[1 : len(b)-1], true
}

// unpack returns the text of a value: a string, or an array of bytes. It is valid until the next call.
func (r *record) unpack(b []byte) ([]byte, bool) {
	switch b[0] {
	case '[':
		return r.unpackBytes(b[1:])
	case '"':
		if b = b[1 : len(b)-1]; bytes.IndexByte(b, '\\') < 0 {
			return b, true
		}
		return r.unescape(b)
	}
	return nil, false // null: journald left it out as too large
}

// unpackBytes reads "N, N, ...]".
func (r *record) unpackBytes(b []byte) ([]byte, bool) {
	out, n, digits := r.buf[:0], 0, 0
	for _, c := range b {
		switch {
		case isDigit(c) && digits < 3:
			n, digits = n*10+int(c-'0'), digits+1
		case c == ' ' && digits == 0:
		case (c == ',' || c == ']') && digits > 0 && n < 256:
			if len(out) < recordMax {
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

// unescape reads the inside of a string with escapes.
func (r *record) unescape(b []byte) ([]byte, bool) {
	out := r.buf[:0]
	for i := 0; i < len(b) && len(out) < recordMax; i++ {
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
			out = utf8.AppendRune(out, v) // half a surrogate pair becomes U+FFFD; nothing we look for is beyond
			i += 4
		default:
			return nil, false
		}
	}
	r.buf = out
	return out, true
}
