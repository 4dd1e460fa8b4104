package config

import (
	"cmp"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v4"

	"github.com/mxshield/mxshield/agent/lib/dnsblkey"
)

// This file rewrites common shorthand in the syntax tree to the form that a key expects, before the tree is decoded.
// The rewrite is called coercion. It depends on the type of the field in rawConfig, so it applies to every key of that
// type:
//
//	bool       yes, no, on and off, in any case, become true or false
//	number     the text is a decimal number, also with quotes or leading zeros
//	any        as for bool; every other scalar, also within a mapping, stays the text that was written
//	list       a scalar is split at commas and newlines; none, off, no and false are an empty list
//	mapping    a value that is not a mapping is assigned to the field tagged `alone:"yes"`, if there is one
//
// The coerce methods return a new node, because an alias may share n. key is the dotted path of n, for error messages.

var (
	trueWords      = []string{"true", "yes", "on"}
	falseWords     = []string{"false", "no", "off"}
	emptyListWords = []string{"none", "false", "no", "off"}
)

// containsFold reports whether words contains value, ignoring case.
func containsFold(words []string, value string) bool {
	return slices.ContainsFunc(words, func(word string) bool { return strings.EqualFold(word, value) })
}

// parseBool returns the boolean that text stands for, and reports whether there is one.
func parseBool(text string) (value, ok bool) {
	value = containsFold(trueWords, text)
	return value, value || containsFold(falseWords, text)
}

// coerce returns the node that replaces n, in the form that the target type requires. If there is no such form, it
// records an error and returns a null node.
func (d *document) coerce(key string, n *yaml.Node, target reflect.Type) *yaml.Node {
	n = cmp.Or(n.Alias, n)
	if target.Kind() == reflect.Pointer {
		target = target.Elem()
	}

	switch kind := target.Kind(); {
	case isNull(n):
		return n
	case kind == reflect.Slice:
		return d.coerceList(key, n, target.Elem())
	case n.Kind == yaml.MappingNode && acceptsMapping(target):
		return d.coerceMapping(key, n, target)
	case kind == reflect.Struct:
		return d.wrapInMapping(key, n, target)
	case kind == reflect.Interface && n.Kind == yaml.SequenceNode: // no such key takes a list, as its check reports
		return n
	}
	return d.coerceScalar(key, n, target)
}

func acceptsMapping(t reflect.Type) bool {
	return t.Kind() == reflect.Struct || t.Kind() == reflect.Map || t.Kind() == reflect.Interface
}

// coerceScalar coerces n to a boolean, a number or a text.
func (d *document) coerceScalar(key string, n *yaml.Node, target reflect.Type) *yaml.Node {
	kind := target.Kind()
	if value, isBool := parseBool(n.Value); isBool && (kind == reflect.Bool || kind == reflect.Interface) {
		return newScalar(strconv.FormatBool(value), n.Line)
	}

	var want string
	switch kind {
	case reflect.Bool:
		want = "true or false"
	case reflect.Map:
		want = "a mapping of names to numbers"
	case reflect.String, reflect.Interface:
		if n.Kind == yaml.ScalarNode {
			return newText(n.Value, n.Line)
		}
		want = "a single value"
	default:
		number := newNumber(n.Value, n.Line)
		if _, ok := asNumber(n.Value); !ok {
			want = "a number"
		} else if number.Load(reflect.New(target).Interface()) != nil {
			want = "a whole number"
		} else {
			return number
		}
	}

	// YAML reads an unquoted 2001:db8:: as a key without a value.
	if n.Kind == yaml.MappingNode && len(n.Content) == 2 && strings.HasSuffix(n.Content[0].Value, ":") {
		written := n.Content[0].Value + ":"
		return d.rejectValue(n, fmt.Sprintf("write %.60q, with the quotes", written),
			"%s: %.60s ends in a colon, which makes it a key in YAML", key, written)
	}
	return d.rejectValue(n, "set "+lastKeyPart(key)+" to "+want, "%s: expected %s, got %s", key, want, describeNode(n))
}

// coerceList coerces the value of a slice field, and each of its items.
func (d *document) coerceList(key string, n *yaml.Node, itemType reflect.Type) *yaml.Node {
	var items []*yaml.Node
	switch {
	case n.Kind == yaml.SequenceNode:
		items = n.Content
	case containsFold(emptyListWords, n.Value):
		d.keysSetToNone[key] = true
	case n.Kind == yaml.ScalarNode:
		items = d.splitScalar(n)
	case acceptsMapping(itemType): // the mapping is the only item
		items = []*yaml.Node{n}
	default:
		return d.rejectValue(n, "write "+lastKeyPart(key)+": [A, B]", "%s: expected a list, got a mapping", key)
	}

	list := &yaml.Node{Kind: yaml.SequenceNode, Line: n.Line}
	for _, item := range items {
		if isNull(item) {
			d.rejectValue(item, "remove the item", "%s: a list item is empty", key)
		} else if item = d.coerce(key, item, itemType); !isNull(item) {
			list.Content = append(list.Content, item)
		}
	}
	return list
}

// coerceMapping coerces the value of each key in the mapping n, and leaves out the keys that target cannot take.
func (d *document) coerceMapping(key string, n *yaml.Node, target reflect.Type) *yaml.Node {
	mapping := &yaml.Node{Kind: yaml.MappingNode, Line: n.Line}
	for entry := range slices.Chunk(n.Content, 2) {
		name, value := entry[0], entry[1]
		if name.ShortTag() == "!!merge" { // the key <<, whose value is a list of further mappings
			mapping.Content = append(mapping.Content, name, d.coerceList(key, cmp.Or(value.Alias, value), target))
			continue
		}

		valueType, isKnown := typeOfValue(target, name.Value, value)
		if !isKnown {
			d.rejectKey(n, name, value, target)
			continue
		}
		valueKey := strings.TrimPrefix(key+"."+name.Value, ".") // key is empty at the top level
		mapping.Content = append(mapping.Content, newText(name.Value, name.Line), d.coerce(valueKey, value, valueType))
	}
	return mapping
}

// typeOfValue returns the type that the value of a key must have in a mapping of type target. Unless target is a
// struct, every key that has a value is accepted here, and is checked later.
func typeOfValue(target reflect.Type, key string, value *yaml.Node) (t reflect.Type, ok bool) {
	switch {
	case target.Kind() == reflect.Struct:
		field, ok := fieldForKey(target, key)
		return field.Type, ok
	case isNull(value):
		return nil, false
	case target.Kind() == reflect.Map:
		return target.Elem(), true
	case cmp.Or(value.Alias, value).Kind == yaml.ScalarNode:
		return reflect.TypeFor[string](), true
	}
	return target, true
}

// rejectKey records an error for a key of mapping that target cannot take. Within braces, YAML reads every word without
// a colon and a space as a key. The error then names that cause.
func (d *document) rejectKey(mapping, name, value *yaml.Node, target reflect.Type) {
	isLoneWord := mapping.Style&yaml.FlowStyle != 0 && isNull(value)
	before, _, hasColon := strings.Cut(name.Value, ":")
	_, startsWithKey := typeOfValue(target, before, name)

	switch {
	case isLoneWord && hasColon && startsWithKey:
		d.rejectValue(name, fmt.Sprintf("write {%.40s: VALUE}", before), "a space is missing after %.40q", before+":")
	case isLoneWord && name != mapping.Content[0]:
		d.rejectValue(name, "write {KEY: [A, B]} for a list, and quote a text that has a comma",
			"%.40q is read as a key, because a list within braces needs brackets", name.Value)
	case target.Kind() != reflect.Struct:
		d.rejectValue(name, "give the key a value, or remove it", "%.40q has no value", name.Value)
	default:
		d.rejectValue(name, unknownKeyHint(name.Value), "unknown key %.40q", name.Value)
	}
}

// wrapInMapping assigns n, which is not a mapping, to the field of target that may stand alone.
func (d *document) wrapInMapping(key string, n *yaml.Node, target reflect.Type) *yaml.Node {
	if key == "" {
		return d.rejectValue(n, keysHint, "expected lines of the form KEY: VALUE, got %s", describeNode(n))
	}

	var keys []string
	for field := range target.Fields() {
		name := field.Tag.Get("yaml")
		if field.Tag.Get("alone") != "" {
			entry := []*yaml.Node{newText(name, n.Line), n}
			return d.coerce(key, &yaml.Node{Kind: yaml.MappingNode, Line: n.Line, Content: entry}, target)
		}
		keys = append(keys, name)
	}

	hint := fmt.Sprintf("write %s: {KEY: %.60s}, where KEY is one of %s",
		lastKeyPart(key), cmp.Or(n.Value, "..."), strings.Join(keys, ", "))
	return d.rejectValue(n, hint, "%s: expected a mapping, got %s", key, describeNode(n))
}

// rejectValue records a type error for n and returns a null node, which leaves the key unset.
func (d *document) rejectValue(n *yaml.Node, hint, format string, args ...any) *yaml.Node {
	if len(d.typeErrs) < maxErrors {
		problem := dnsblkey.Mask(fmt.Sprintf(format, args...)) // a quoted value may contain the access key of a DNSBL
		d.typeErrs = append(d.typeErrs, errorAtLine(n.Line, hint, "%s", problem))
	}
	return &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!null", Line: n.Line}
}

// newScalar returns an unquoted scalar, whose type follows from its text.
func newScalar(text string, line int) *yaml.Node {
	return &yaml.Node{Kind: yaml.ScalarNode, Value: text, Line: line}
}

// newText returns a scalar that is a string, whatever its text.
func newText(text string, line int) *yaml.Node {
	return &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: text, Line: line}
}

// leadingZeros matches the zeros that would make a number octal in YAML.
var leadingZeros = regexp.MustCompile(`^([-+]?)0+(\d)`)

// newNumber returns a scalar that is a decimal number if text is one.
func newNumber(text string, line int) *yaml.Node {
	return newScalar(leadingZeros.ReplaceAllString(text, "$1$2"), line)
}

// asNumber returns the number in a value of type any, and reports whether there is one.
func asNumber(v any) (float64, bool) {
	text, _ := v.(string)
	var n *float64 // stays nil for null
	if text == "" || newNumber(text, 0).Load(&n) != nil || n == nil {
		return 0, false
	}
	return *n, true
}

// describeNode returns the quoted text of a scalar, or else the kind of n, for an error message.
func describeNode(n *yaml.Node) string {
	switch n.Kind {
	case yaml.MappingNode:
		return "a mapping"
	case yaml.SequenceNode:
		return "a list"
	}
	return fmt.Sprintf("%.40q", n.Value)
}

// splitScalar splits a scalar such as `192.0.2.1, 192.0.2.2` into list items at commas and newlines. Each item gets the
// number of its own line, so that an error points to it. A quoted scalar is not split.
func (d *document) splitScalar(n *yaml.Node) (items []*yaml.Node) {
	if n.Style != 0 {
		return []*yaml.Node{n}
	}

	for i, text := range d.unfold(n) {
		for item := range strings.SplitSeq(text, ",") {
			if item = strings.TrimSpace(item); item != "" {
				items = append(items, newText(item, n.Line+i))
			}
		}
	}
	return items
}

// unfold returns the part of the unquoted scalar n that each line of the file has, from line n.Line on. YAML has
// replaced the line breaks in its value with spaces.
func (d *document) unfold(n *yaml.Node) (parts []string) {
	rest := n.Value
	for i, line := range d.lines[n.Line-1:] {
		if strings.Contains(line, rest) {
			break
		}

		if i == 0 {
			line = string([]rune(line)[n.Column-1:])
		}
		part := strings.TrimSpace(anchorPrefix.ReplaceAllString(line, ""))
		if !strings.HasPrefix(rest, part) { // a comment between the anchor and the value
			part = ""
		}
		parts = append(parts, part)
		rest = strings.TrimSpace(rest[len(part):])
	}
	return append(parts, rest)
}

// anchorPrefix matches an anchor, such as &office, that stands before a value.
var anchorPrefix = regexp.MustCompile(`^&\S+`)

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
