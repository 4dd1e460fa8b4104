package commands

import (
	"reflect"
	"strings"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

// What the agent tells is full of texts that others wrote. control.Screen keeps them from commanding the terminal; here they are kept
// within their column and their line, so that none looks like a row or a warning of ours.

func (a *agentClient) tame(err error, v any) error {
	if err == nil && !a.to.json { // JSON has escapes of its own, and keeps the value
		tame(reflect.ValueOf(v))
	}
	return err
}

// tame makes all texts in v printable, the keys of maps too.
func tame(v reflect.Value) {
	switch v.Kind() {
	case reflect.String:
		if v.CanSet() {
			v.SetString(control.Printable(v.String()))
		}
	case reflect.Pointer, reflect.Interface:
		if !v.IsNil() {
			tame(v.Elem())
		}
	case reflect.Slice, reflect.Array:
		for i := range v.Len() {
			tame(v.Index(i))
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if f := v.Field(i); f.CanInterface() { // those that are not exported are of time.Time and netip.Addr
				tame(f)
			}
		}
	case reflect.Map:
		tameMap(v)
	}
}

// tameMap makes a map anew: what is in one cannot be set.
func tameMap(v reflect.Value) {
	if v.IsNil() || !v.CanSet() {
		return
	}
	m := reflect.MakeMapWithSize(v.Type(), v.Len())
	for i := v.MapRange(); i.Next(); {
		key, value := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
		key.Set(i.Key())
		value.Set(i.Value())
		tame(key)
		tame(value)
		m.SetMapIndex(key, value)
	}
	v.Set(m)
}

// quoted puts a text of somebody else in quotes. Its other characters are harmless already.
func quoted(s string) string { return `"` + strings.ReplaceAll(control.Printable(s), `"`, `\"`) + `"` }

// remark is what somebody wrote, if anything.
func remark(s string) string {
	if s == "" {
		return ""
	}
	return quoted(s)
}

// rules are names of rules as they stand, else quoted: another node may say what it likes.
func rules(s string) string {
	if strings.Trim(s, "abcdefghijklmnopqrstuvwxyz0123456789-., ") == "" {
		return s
	}
	return quoted(s)
}

// plain is a name as it stands if it is harmless, else quoted: others wrote it.
func plain(s string) string {
	if strings.Trim(strings.ToLower(s), "abcdefghijklmnopqrstuvwxyz0123456789-_./") == "" {
		return s
	}
	return quoted(s)
}

// count is "1 block" or "2 blocks".
func count[N ~int | ~int64 | ~uint32 | ~uint64](n N, one, more string) string {
	return hint.Count(n, one, more)
}

// are is "1 block is" or "2 blocks are".
func are(n int, one, more string) string { return count(n, one+" is", more+" are") }
