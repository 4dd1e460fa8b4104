package commands

import (
	"reflect"
	"strings"

	"github.com/mxshield/mxshield/agent/control"
)

// The agent's responses contain untrusted text. control.NewTerminalWriter prevents terminal escape injection. The
// functions in this file also confine such text to its column and line, so that it cannot forge a table row or a
// warning.

func (a *agentClient) sanitizeResponse(err error, v any) error {
	if err == nil && !a.term.jsonMode { // JSON output has its own escaping and must keep the original values.
		sanitizeValue(reflect.ValueOf(v))
	}
	return err
}

// sanitizeValue escapes the unprintable characters in all strings in v, including map keys.
func sanitizeValue(v reflect.Value) {
	switch v.Kind() {
	case reflect.String:
		if v.CanSet() {
			v.SetString(control.Printable(v.String()))
		}
	case reflect.Pointer, reflect.Interface:
		if !v.IsNil() {
			sanitizeValue(v.Elem())
		}
	case reflect.Slice, reflect.Array:
		for i := range v.Len() {
			sanitizeValue(v.Index(i))
		}
	case reflect.Struct:
		for i := range v.NumField() {
			// Skip unexported fields, which occur only in time.Time and netip.Addr.
			if f := v.Field(i); f.CanInterface() {
				sanitizeValue(f)
			}
		}
	case reflect.Map:
		sanitizeMap(v)
	}
}

// sanitizeMap replaces a map with a sanitized copy, because reflection cannot modify map entries in place.
func sanitizeMap(v reflect.Value) {
	if v.IsNil() || !v.CanSet() {
		return
	}
	m := reflect.MakeMapWithSize(v.Type(), v.Len())
	for i := v.MapRange(); i.Next(); {
		key := reflect.New(v.Type().Key()).Elem()
		value := reflect.New(v.Type().Elem()).Elem()
		key.Set(i.Key())
		value.Set(i.Value())
		sanitizeValue(key)
		sanitizeValue(value)
		m.SetMapIndex(key, value)
	}
	v.Set(m)
}

// quoteText returns untrusted text in double quotes, with embedded quotes and unprintable characters escaped.
func quoteText(s string) string {
	return `"` + strings.ReplaceAll(control.Printable(s), `"`, `\"`) + `"`
}

// quoteIfNonEmpty returns s in double quotes, or "" if s is empty.
func quoteIfNonEmpty(s string) string {
	if s == "" {
		return ""
	}
	return quoteText(s)
}

// quoteRuleNames returns a list of rule names unchanged, or quoted if it has unexpected characters. The list is
// untrusted, because a peer can send arbitrary text as the reason of a block.
func quoteRuleNames(s string) string {
	if strings.Trim(s, "abcdefghijklmnopqrstuvwxyz0123456789-., ") == "" {
		return s
	}
	return quoteText(s)
}

// quoteIfUnsafe returns an untrusted name unchanged if it has only the usual characters of host names and paths, and
// quoted otherwise.
func quoteIfUnsafe(s string) string {
	if strings.Trim(strings.ToLower(s), "abcdefghijklmnopqrstuvwxyz0123456789-_./") == "" {
		return s
	}
	return quoteText(s)
}
