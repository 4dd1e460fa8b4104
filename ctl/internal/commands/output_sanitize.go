package commands

import (
	"reflect"
	"strings"

	"github.com/mxshield/mxshield/agent/control"
)

// The agent's responses contain text that attackers choose, such as HELO names and logins. The output passes through
// control.NewTerminalWriter, which disarms terminal escape sequences but must let newlines and tabs through. With
// those, a login such as "x\nWARNING: ..." could still forge a table row or a warning.
//
// sanitize therefore escapes every string in a response before a command sees it. The quote functions also show where
// such text begins and ends within a line.

// sanitize escapes the unprintable characters in the response that v points to.
func (a *agentClient) sanitize(v any) {
	if !a.term.jsonMode { // JSON output has its own escaping and must keep the original values.
		sanitizeValue(reflect.ValueOf(v))
	}
}

// sanitizeEntries is like sanitize, but faster for the entries of a long list.
func (a *agentClient) sanitizeEntries(entries []control.Listed) {
	if a.term.jsonMode {
		return
	}

	for i := range entries {
		e := &entries[i]
		for _, text := range [...]*string{&e.Origin, &e.Reason, &e.By, &e.Target, &e.Ignored, (*string)(&e.Rule)} {
			*text = control.Printable(*text)
		}
		a.sanitize(e.Activity)
	}
}

// sanitizeValue escapes the unprintable characters in all strings in v, including map keys.
func sanitizeValue(v reflect.Value) {
	switch v.Kind() {
	case reflect.String:
		if v.CanSet() {
			v.SetString(control.Printable(v.String()))
		}
	case reflect.Pointer, reflect.Interface:
		sanitizeValue(v.Elem()) // For nil, this has the kind reflect.Invalid.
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

	sanitized := reflect.MakeMapWithSize(v.Type(), v.Len())
	for iter := v.MapRange(); iter.Next(); {
		// The key and the value of an entry are read-only, so sanitize copies of them.
		key := reflect.New(v.Type().Key()).Elem()
		value := reflect.New(v.Type().Elem()).Elem()
		key.Set(iter.Key())
		value.Set(iter.Value())
		sanitizeValue(key)
		sanitizeValue(value)
		sanitized.SetMapIndex(key, value)
	}
	v.Set(sanitized)
}

const (
	letters = "abcdefghijklmnopqrstuvwxyz"
	digits  = "0123456789"
)

// isAlphanumericOr reports whether s consists only of letters, digits and the characters in extra.
func isAlphanumericOr(s, extra string) bool {
	return strings.Trim(strings.ToLower(s), letters+digits+extra) == ""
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

// quoteInParentheses returns s quoted, in parentheses and with a leading space, or "" if s is empty.
func quoteInParentheses(s string) string { return control.Parenthesize(quoteIfNonEmpty(s)) }

// quoteRuleNames returns a list of rule names unchanged, or quoted if it has unexpected characters. The list is
// untrusted, because a peer can send arbitrary text as the reason of a block.
func quoteRuleNames(s string) string {
	if strings.Trim(s, letters+digits+"-., ") == "" {
		return s
	}
	return quoteText(s)
}

// quoteIfUnsafe returns an untrusted name unchanged if it has only the usual characters of host names and paths, and
// quoted otherwise.
func quoteIfUnsafe(s string) string {
	if isAlphanumericOr(s, "-_./") {
		return s
	}
	return quoteText(s)
}

// quoteShellWord quotes s, if necessary, for use in a shell command that a hint suggests.
func quoteShellWord(s string) string {
	if isAlphanumericOr(s, "-_./") {
		return s
	}
	return singleQuote(s)
}

// singleQuote returns s as one word in the shell's single quotes.
func singleQuote(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }
