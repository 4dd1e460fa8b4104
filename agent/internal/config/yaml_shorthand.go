package config

import (
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/token"
)

// This file rewrites common shorthand in the syntax tree to the form that a key expects, before the tree is decoded.
// For example, "logs: /var/log/mail.log" becomes "logs: [{file: /var/log/mail.log}]". This coercion depends on the type
// of the key's field in rawConfig, so individual keys need no code for it:
//
//	bool       true, yes, on, false, no and off are accepted, ignoring case
//	any        the same words become a bool; other values are unchanged
//	list       a scalar is split at commas and newlines; none, off, no and false are an empty list
//	mapping    a value that is not a mapping is assigned to the field tagged `alone:"yes"`, if there is one
//
// The coerce methods take the same arguments. key is the dotted path of the value, for error messages. written is the
// node as it stands in the file. value is the same node or, if written is an alias (*NAME), the node that it refers to.

var (
	trueWords      = []string{"true", "yes", "on"}
	falseWords     = []string{"false", "no", "off"}
	emptyListWords = append([]string{"none"}, falseWords...)
)

// containsFold reports whether words contains value, ignoring case.
func containsFold(words []string, value string) bool {
	return slices.ContainsFunc(words, func(word string) bool { return strings.EqualFold(word, value) })
}

// coerce returns the node that replaces written, in the form that the target type requires. If there is no such form,
// it records an error and returns a null node.
func (d *document) coerce(key string, written ast.Node, target reflect.Type) ast.Node {
	if anchor, ok := written.(*ast.AnchorNode); ok {
		anchor.Value = d.coerce(key, anchor.Value, target)
		return anchor
	}

	value := written
	if alias, ok := written.(*ast.AliasNode); ok {
		if anchor, isDefined := d.anchors[alias.Value.GetToken().Value]; isDefined {
			value = anchor.value
		}
	}
	if target.Kind() == reflect.Pointer {
		target = target.Elem()
	}

	switch target.Kind() {
	case reflect.Bool, reflect.Interface:
		return d.coerceBool(key, written, value, target)
	case reflect.Slice:
		return d.coerceList(key, written, value, target.Elem())
	case reflect.Struct:
		return d.coerceMapping(key, written, value, target)
	}
	return written
}

// coerceBool coerces the value of a field of type bool or any.
func (d *document) coerceBool(key string, written, value ast.Node, target reflect.Type) ast.Node {
	text, isText := scalarText(value)
	switch {
	case isText && containsFold(trueWords, text):
		return ast.Bool(token.New("true", "true", value.GetToken().Position))
	case isText && containsFold(falseWords, text):
		return ast.Bool(token.New("false", "false", value.GetToken().Position))
	case target.Kind() == reflect.Interface || skipsCoercion(value):
		return written
	}

	hint := fmt.Sprintf("write %s: true or %[1]s: false", lastKeyPart(key))
	return d.rejectValue(written, hint, "%s: expected true or false, got %s", key, describeNode(value))
}

// coerceList coerces the value of a slice field, and each of its items.
func (d *document) coerceList(key string, written, value ast.Node, itemType reflect.Type) ast.Node {
	if list, ok := value.(*ast.SequenceNode); ok {
		if written != value {
			return written // an alias, whose list was already coerced at its anchor
		}
		for i, item := range list.Values {
			list.Values[i] = d.coerce(key, item, itemType)
		}
		return written
	}

	text, isText := scalarText(value)
	if !isText && !isMapping(value) {
		return written
	}

	// Make a list from the scalar or mapping.
	list := ast.Sequence(value.GetToken(), true)
	switch {
	case isText && containsFold(emptyListWords, text):
		d.keysSetToNone[key] = true
	case isText:
		for _, item := range splitScalar(value) {
			list.Values = append(list.Values, d.coerce(key, item, itemType))
		}
	case itemType.Kind() == reflect.Struct || itemType.Kind() == reflect.Interface: // the mapping is the only item
		list.Values = append(list.Values, d.coerce(key, written, itemType))
	default: // the list items lack hyphens and end in colons, so they parsed as a mapping
		hint := fmt.Sprintf("write %s: [%s]", lastKeyPart(key), strings.Join(firstKeys(value), ", "))
		return d.rejectValue(written, hint, "%s: expected a list, got a mapping", key)
	}
	return list
}

// coerceMapping coerces the value of a struct field, and the value of each key in it.
func (d *document) coerceMapping(key string, written, value ast.Node, target reflect.Type) ast.Node {
	if mapping, ok := value.(*ast.MappingNode); ok {
		if written != value {
			return written // an alias, whose mapping was already coerced at its anchor
		}
		for _, entry := range mapping.Values {
			name := entry.Key.GetToken().Value
			if field, isKnown := fieldForKey(target, name); isKnown {
				fieldKey := strings.TrimPrefix(key+"."+name, ".") // key is empty at the top level
				entry.Value = d.coerce(fieldKey, entry.Value, field.Type)
			}
		}
		return written
	}

	isWholeFile := key == ""
	if skipsCoercion(value) || isWholeFile {
		return written
	}

	// The value is not a mapping. Wrap it in one if a field may stand alone.
	var keys []string
	for field := range target.Fields() {
		name := field.Tag.Get("yaml")
		if field.Tag.Get("alone") != "" {
			valueToken := value.GetToken()
			keyNode := ast.String(token.New(name, name, valueToken.Position))
			entry := ast.MappingValue(valueToken, keyNode, written)
			mapping := ast.Mapping(valueToken, true, entry)
			return d.coerce(key, mapping, target)
		}
		keys = append(keys, name)
	}

	// No field may stand alone, so show the operator how to write the mapping.
	example := "..."
	if text, ok := scalarText(value); ok {
		example = fmt.Sprintf("%.60s", text)
	}
	hint := fmt.Sprintf("write %s: {KEY: %s}, where KEY is one of %s",
		lastKeyPart(key), example, strings.Join(keys, ", "))
	return d.rejectValue(written, hint, "%s: expected a mapping, got %s", key, describeNode(value))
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

// describeNode returns the quoted text of a scalar, or else the kind of n, for an error message.
func describeNode(n ast.Node) string {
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

// firstKeys returns up to three keys of the mapping n, followed by "..." if it has more.
func firstKeys(n ast.Node) (keys []string) {
	for _, v := range n.(*ast.MappingNode).Values {
		if len(keys) == 3 {
			return append(keys, "...")
		}
		keys = append(keys, fmt.Sprintf("%.40s", v.Key.GetToken().Value))
	}
	return keys
}

// splitScalar splits a scalar such as `192.0.2.1, 192.0.2.2` into list items at commas and newlines. Each item gets the
// number of its own line, so that an error points to it. A quoted scalar is not split.
func splitScalar(n ast.Node) (list []ast.Node) {
	scalar := n.GetToken()
	if scalar.Type != token.StringType || !strings.ContainsAny(scalar.Value, ", ") {
		return []ast.Node{n}
	}

	// Origin is the text as written, with the white space before it. Value has its newlines folded into spaces.
	text := strings.TrimLeft(scalar.Origin, " \t\n")
	line := scalar.Position.Line
	if previous := scalar.Prev; previous != nil {
		// If a line of the scalar starts with a hyphen, the library may give the position of the last line. So count
		// the lines from the previous token instead.
		leadingSpace := strings.TrimSuffix(scalar.Origin, text)
		line = previous.Position.Line + strings.Count(leadingSpace, "\n")
		if previous.Type == token.CommentType { // it includes its newline
			line++
		}
	}

	for lineText := range strings.Lines(text) {
		for item := range strings.SplitSeq(lineText, ",") {
			item = strings.TrimSpace(item)
			if item == "" {
				continue
			}

			itemToken := token.New(item, item, &token.Position{Line: line, Column: scalar.Position.Column})
			if itemToken.Type == token.IntegerType {
				list = append(list, ast.Integer(itemToken))
			} else {
				list = append(list, ast.String(itemToken))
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
