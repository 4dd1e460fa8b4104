package commands

import (
	"encoding/base64"
	"encoding/json"
	"strconv"
	"time"
)

// appendLine appends the text that a json.Encoder would write for e. An Encoder would take half of the time of an
// export.
func (e *exportedEntry) appendLine(b []byte) []byte {
	b = append(b, `{"kind":`...)
	b = appendJSONString(b, e.Kind.String())
	if e.Prefix.IsValid() {
		b = append(b, `,"prefix":"`...)
		b = append(e.Prefix.AppendTo(b), '"')
	}
	b = appendStringField(b, `,"name":`, e.Name)
	b = appendTimeField(b, `,"since":`, e.Since)
	b = appendTimeField(b, `,"until":`, e.Until)

	if e.Cause != 0 {
		b = appendStringField(b, `,"cause":`, e.Cause.String())
	}
	if e.Scope != 0 {
		b = appendStringField(b, `,"scope":`, e.Scope.String())
	}
	b = appendStringField(b, `,"origin":`, e.Origin)
	b = appendStringField(b, `,"reason":`, e.Reason)
	b = appendStringField(b, `,"by":`, e.By)
	if e.Overridden {
		b = append(b, `,"overridden":true`...)
	}

	b = appendNumberField(b, `,"stamp":`, uint64(e.Stamp))
	b = appendNumberField(b, `,"hits":`, uint64(e.Hits))
	b = appendNumberField(b, `,"list":`, uint64(e.List))
	if len(e.Summary) > 0 {
		b = append(b, `,"summary":"`...)
		b = append(base64.StdEncoding.AppendEncode(b, e.Summary), '"')
	}
	return append(b, "}\n"...)
}

// These functions append key and value, unless the value is zero.

func appendStringField(b []byte, key, value string) []byte {
	if value == "" {
		return b
	}
	return appendJSONString(append(b, key...), value)
}

func appendNumberField(b []byte, key string, value uint64) []byte {
	if value == 0 {
		return b
	}
	return strconv.AppendUint(append(b, key...), value, 10)
}

func appendTimeField(b []byte, key string, value time.Time) []byte {
	if value.IsZero() {
		return b
	}
	b = append(append(b, key...), '"')
	return append(value.AppendFormat(b, time.RFC3339Nano), '"')
}

// appendJSONString appends s in quotes. If s may need escapes, package json encodes it.
func appendJSONString(b []byte, s string) []byte {
	for i := range len(s) {
		if c := s[i]; c < ' ' || c > '~' || c == '"' || c == '\\' || c == '<' || c == '>' || c == '&' {
			quoted, _ := json.Marshal(s) // a string cannot fail
			return append(b, quoted...)
		}
	}
	b = append(b, '"')
	return append(append(b, s...), '"')
}
