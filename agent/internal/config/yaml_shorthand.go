package config

import (
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/token"
)

// This file coerces common shorthand to the type that a key expects, such as a single value in place of a list, or
// "yes" in place of true. Coercion depends on the type of the key's field in rawConfig, so individual keys need no code
// for it:
//
//	bool       true, yes, on, false, no and off are accepted, ignoring case
//	any        the same words become a bool; other values are unchanged
//	list       a scalar is split at commas and newlines; none, off, no and false are an empty list
//	mapping    a value that is not a mapping is assigned to the field tagged `alone:"yes"`, if there is one

var (
	trueWords      = []string{"true", "yes", "on"}
	falseWords     = []string{"false", "no", "off"}
	emptyListWords = append([]string{"none"}, falseWords...)
)

// containsFold reports whether words contains value, ignoring case.
func containsFold(words []string, value string) bool {
	return slices.ContainsFunc(words, func(word string) bool { return strings.EqualFold(word, value) })
}

// coerce converts n, the value of key, to the form that the target type requires. If that is impossible, it records an
// error and returns a null node.
func (d *document) coerce(key string, n ast.Node, to reflect.Type) ast.Node {
	if a, ok := n.(*ast.AnchorNode); ok {
		a.Value = d.coerce(key, a.Value, to)
		return a
	}

	value := n // n with any alias resolved
	if a, ok := n.(*ast.AliasNode); ok && d.anchors[a.Value.GetToken().Value] != nil {
		value = d.anchors[a.Value.GetToken().Value].value
	}
	if to.Kind() == reflect.Pointer {
		to = to.Elem()
	}

	switch to.Kind() {
	case reflect.Bool, reflect.Interface:
		return d.coerceBool(key, n, value, to)
	case reflect.Slice:
		return d.coerceList(key, n, value, to.Elem())
	case reflect.Struct:
		return d.coerceMapping(key, n, value, to)
	}
	return n
}

func (d *document) coerceBool(key string, n, value ast.Node, to reflect.Type) ast.Node {
	text, isText := scalarText(value)
	switch {
	case isText && containsFold(trueWords, text):
		return ast.Bool(token.New("true", "true", value.GetToken().Position))
	case isText && containsFold(falseWords, text):
		return ast.Bool(token.New("false", "false", value.GetToken().Position))
	case to.Kind() == reflect.Interface || skipsCoercion(value):
		return n
	}

	hint := fmt.Sprintf("write %s: true or %[1]s: false", lastKeyPart(key))
	return d.rejectValue(n, hint, "%s: expected true or false, got %s", key, quoteNode(value))
}

func (d *document) coerceList(key string, n, value ast.Node, item reflect.Type) ast.Node {
	if list, ok := value.(*ast.SequenceNode); ok {
		if value == n { // an aliased list was already coerced at its anchor
			for i, v := range list.Values {
				list.Values[i] = d.coerce(key, v, item)
			}
		}
		return n
	}

	text, isText := scalarText(value)
	isCoercible := isText || isMapping(value)
	if !isCoercible {
		return n
	}

	list := ast.Sequence(value.GetToken(), true)
	switch {
	case isText && containsFold(emptyListWords, text):
		d.keysSetToNone[key] = true
	case isText:
		for _, v := range splitScalar(value) {
			list.Values = append(list.Values, d.coerce(key, v, item))
		}
	case item.Kind() == reflect.Struct || item.Kind() == reflect.Interface:
		list.Values = append(list.Values, d.coerce(key, n, item))
	default: // the list items lack hyphens and end in colons, so they parsed as a mapping
		hint := fmt.Sprintf("write %s: [%s]", lastKeyPart(key), strings.Join(firstKeys(value), ", "))
		return d.rejectValue(n, hint, "%s: expected a list, got a mapping", key)
	}
	return list
}

func (d *document) coerceMapping(key string, n, value ast.Node, to reflect.Type) ast.Node {
	if mapping, ok := value.(*ast.MappingNode); ok {
		for _, v := range mapping.Values {
			if field, ok := fieldForKey(to, v.Key.GetToken().Value); ok && value == n {
				fieldKey := strings.TrimPrefix(key+"."+field.Tag.Get("yaml"), ".")
				v.Value = d.coerce(fieldKey, v.Value, field.Type)
			}
		}
		return n
	}

	if skipsCoercion(value) || key == "" {
		return n
	}

	// The value is not a mapping. Wrap it in one if a field may stand alone.
	var keys []string
	for field := range to.Fields() {
		name := field.Tag.Get("yaml")
		if field.Tag.Get("alone") != "" {
			at := value.GetToken()
			keyNode := ast.String(token.New(name, name, at.Position))
			mapping := ast.Mapping(at, true, ast.MappingValue(at, keyNode, n))
			return d.coerce(key, mapping, to)
		}
		keys = append(keys, name)
	}

	example := "..."
	if text, ok := scalarText(value); ok {
		example = fmt.Sprintf("%.60s", text)
	}
	hint := fmt.Sprintf("write %s: {KEY: %s}, where KEY is one of %s",
		lastKeyPart(key), example, strings.Join(keys, ", "))
	return d.rejectValue(n, hint, "%s: expected a mapping, got %s", key, quoteNode(value))
}

// rejectValue records a type error for n and returns a null node, which leaves the key unset.
func (d *document) rejectValue(n ast.Node, hint, format string, args ...any) ast.Node {
	if len(d.typeErrs) < maxErrors {
		d.typeErrs = append(d.typeErrs, errorAtLine(lineOf(n), hint, format, args...))
	}
	return ast.Null(token.New("null", "null", n.GetToken().Position))
}

// scalarText returns the text of n if n is a scalar.
func scalarText(n ast.Node) (text string, ok bool) {
	switch n.(type) {
	case *ast.StringNode, *ast.BoolNode, *ast.IntegerNode, *ast.FloatNode:
		return n.GetToken().Value, true
	}
	return "", false
}

func quoteNode(n ast.Node) string {
	if text, ok := scalarText(n); ok {
		return fmt.Sprintf("%.40q", text)
	}
	if isMapping(n) {
		return "a mapping"
	}
	return "a list"
}

// skipsCoercion reports whether n is passed to the YAML library unchanged. That applies to null, tagged values and
// unresolved aliases.
func skipsCoercion(n ast.Node) bool {
	switch n.(type) {
	case nil, *ast.NullNode, *ast.TagNode, *ast.AliasNode:
		return true
	}
	return false
}

func isMapping(n ast.Node) bool {
	_, ok := n.(*ast.MappingNode)
	return ok
}

func firstKeys(n ast.Node) (keys []string) {
	for _, v := range n.(*ast.MappingNode).Values {
		if len(keys) == 3 {
			return append(keys, "...")
		}
		keys = append(keys, fmt.Sprintf("%.40s", v.Key.GetToken().Value))
	}
	return keys
}

// splitScalar splits a scalar into list items at commas and newlines. A quoted scalar is not split.
func splitScalar(n ast.Node) (list []ast.Node) {
	at := n.GetToken()
	if at.Type != token.StringType || !strings.ContainsAny(at.Value, ", ") {
		return []ast.Node{n}
	}

	text := strings.TrimLeft(at.Origin, " \t\n") // at.Value has its newlines folded into spaces
	line := at.Position.Line
	if at.Prev != nil && at.Prev.Type == token.MappingValueType {
		// The library may give the position of the last line if a line starts with a hyphen.
		line = at.Prev.Position.Line + strings.Count(strings.TrimSuffix(at.Origin, text), "\n")
	}

	for lineText := range strings.Lines(text) {
		for item := range strings.SplitSeq(lineText, ",") {
			item = strings.TrimSpace(item)
			if item == "" {
				continue
			}

			tk := token.New(item, item, &token.Position{Line: line, Column: at.Position.Column})
			if tk.Type == token.IntegerType {
				list = append(list, ast.Integer(tk))
			} else {
				list = append(list, ast.String(tk))
			}
		}
		line++
	}
	return list
}

// fieldForKey returns the field of struct type t whose yaml tag is key.
func fieldForKey(t reflect.Type, key string) (reflect.StructField, bool) {
	for field := range t.Fields() {
		if field.Tag.Get("yaml") == key {
			return field, true
		}
	}
	return reflect.StructField{}, false
}

// lastKeyPart returns the last component of a dotted key, which is the name written in the file.
func lastKeyPart(key string) string { return key[strings.LastIndex(key, ".")+1:] }
