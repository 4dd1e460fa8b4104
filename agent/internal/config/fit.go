package config

import (
	"fmt"
	"reflect"
	"strings"

	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/token"
)

// This file makes what people write fit the keys: one value where a list belongs, yes where YAML knows only true. It goes by the type of a
// key's field in struct file, so that no key has to think of it:
//
//	bool         true, yes, on, false, no and off, in any case
//	any          the same words mean a switch; other values stay as they are
//	a list       one value is a list of one, and commas or lines part several; none, off, no and false are an empty list
//	a mapping    what is none is the value of the key whose field has the tag `alone:"yes"`, if there is one

var (
	onWords    = []string{"true", "yes", "on"}
	offWords   = []string{"false", "no", "off"}
	emptyWords = append([]string{"none"}, offWords...)
)

// isOne says whether a value is one of some words.
func isOne(words []string, value string) bool {
	for _, w := range words {
		if strings.EqualFold(w, value) {
			return true
		}
	}
	return false
}

// fit returns the value n of a key as a field of type to needs it. What does not fit becomes a fault of the tree, and nothing.
func (t *tree) fit(key string, n ast.Node, to reflect.Type) ast.Node {
	if a, ok := n.(*ast.AnchorNode); ok {
		a.Value = t.fit(key, a.Value, to)
		return a
	}
	value := n // behind an alias
	if a, ok := n.(*ast.AliasNode); ok && t.anchors[a.Value.GetToken().Value] != nil {
		value = t.anchors[a.Value.GetToken().Value].value
	}
	if to.Kind() == reflect.Pointer {
		to = to.Elem()
	}
	switch to.Kind() {
	case reflect.Bool, reflect.Interface:
		return t.fitSwitch(key, n, value, to)
	case reflect.Slice:
		return t.fitList(key, n, value, to.Elem())
	case reflect.Struct:
		return t.fitMapping(key, n, value, to)
	}
	return n
}

func (t *tree) fitSwitch(key string, n, value ast.Node, to reflect.Type) ast.Node {
	text, isText := textOf(value)
	switch {
	case isText && isOne(onWords, text):
		return ast.Bool(token.New("true", "true", value.GetToken().Position))
	case isText && isOne(offWords, text):
		return ast.Bool(token.New("false", "false", value.GetToken().Position))
	case to.Kind() == reflect.Interface || isLeft(value):
		return n
	}
	return t.misfit(n, fmt.Sprintf("write: %s: true, or %[1]s: false", lastPart(key)), "%s: %s is neither true nor false", key, quoteNode(value))
}

func (t *tree) fitList(key string, n, value ast.Node, item reflect.Type) ast.Node {
	if list, ok := value.(*ast.SequenceNode); ok {
		if value == n { // an alias stands for a list that was seen where it is written
			for i, v := range list.Values {
				list.Values[i] = t.fit(key, v, item)
			}
		}
		return n
	}
	text, isText := textOf(value)
	if isLeft(value) || !isText && !isMapping(value) {
		return n
	}
	list := ast.Sequence(value.GetToken(), true)
	switch {
	case isText && isOne(emptyWords, text):
		t.none[key] = true
	case isText:
		for _, v := range items(value) {
			list.Values = append(list.Values, t.fit(key, v, item))
		}
	case item.Kind() == reflect.Struct || item.Kind() == reflect.Interface:
		list.Values = append(list.Values, t.fit(key, n, item))
	default: // the hyphens are missing, and each line ends with a colon
		return t.misfit(n, fmt.Sprintf("write: %s: [%s]", lastPart(key), strings.Join(keysOf(value), ", ")), "%s: there are keys where a list is expected", key)
	}
	return list
}

func (t *tree) fitMapping(key string, n, value ast.Node, to reflect.Type) ast.Node {
	if m, ok := value.(*ast.MappingNode); ok {
		for _, v := range m.Values {
			if f, ok := fieldOf(to, v.Key.GetToken().Value); ok && value == n {
				v.Value = t.fit(strings.TrimPrefix(key+"."+f.Tag.Get("yaml"), "."), v.Value, f.Type)
			}
		}
		return n
	}
	if isLeft(value) || key == "" {
		return n
	}
	var keys []string
	for i := range to.NumField() {
		f := to.Field(i)
		name := f.Tag.Get("yaml")
		if f.Tag.Get("alone") != "" {
			at := value.GetToken()
			m := ast.Mapping(at, true, ast.MappingValue(at, ast.String(token.New(name, name, at.Position)), n))
			return t.fit(key, m, to)
		}
		keys = append(keys, name)
	}
	example := "..."
	if text, ok := textOf(value); ok {
		example = fmt.Sprintf("%.60s", text)
	}
	return t.misfit(n, fmt.Sprintf("write: %s: {KEY: %s}, with one of the keys %s", lastPart(key), example, strings.Join(keys, ", ")), "%s: there is %s where keys are expected", key, quoteNode(value))
}

// misfit notes a fault, and returns the value of a key that is not set.
func (t *tree) misfit(n ast.Node, hint, format string, args ...any) ast.Node {
	if len(t.misfits) < maxFaults {
		t.misfits = append(t.misfits, &Error{Line: lineOf(n), Text: fmt.Sprintf(format, args...), Hint: hint})
	}
	return ast.Null(token.New("null", "null", n.GetToken().Position))
}

// textOf returns the text of a value that is neither a list nor a mapping.
func textOf(n ast.Node) (text string, ok bool) {
	switch n.(type) {
	case *ast.StringNode, *ast.BoolNode, *ast.IntegerNode, *ast.FloatNode:
		return n.GetToken().Value, true
	}
	return "", false
}

func quoteNode(n ast.Node) string {
	if text, ok := textOf(n); ok {
		return fmt.Sprintf("%.40q", text)
	}
	if isMapping(n) {
		return "a mapping"
	}
	return "a list"
}

// isLeft says whether a value is left to the library: nothing, one with a tag, or an alias that stands for nothing.
func isLeft(n ast.Node) bool {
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

func keysOf(n ast.Node) (keys []string) {
	for _, v := range n.(*ast.MappingNode).Values {
		if len(keys) == 3 {
			return append(keys, "...")
		}
		keys = append(keys, fmt.Sprintf("%.40s", v.Key.GetToken().Value))
	}
	return keys
}

// items are the values in a text where a list belongs. Quotes keep a text together.
func items(n ast.Node) (list []ast.Node) {
	at := n.GetToken()
	if at.Type != token.StringType || !strings.ContainsAny(at.Value, ", ") {
		return []ast.Node{n}
	}
	line := at.Position.Line
	for l := range strings.Lines(strings.TrimLeft(at.Origin, " \t\n")) { // the value has blanks where the lines end
		for v := range strings.SplitSeq(l, ",") {
			if v = strings.TrimSpace(v); v == "" {
				continue
			}
			tk := token.New(v, v, &token.Position{Line: line, Column: at.Position.Column})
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

// fieldOf finds the field of a key.
func fieldOf(t reflect.Type, key string) (f reflect.StructField, ok bool) {
	for i := range t.NumField() {
		if f = t.Field(i); f.Tag.Get("yaml") == key {
			return f, true
		}
	}
	return f, false
}

// lastPart is a key as it stands in its line.
func lastPart(key string) string { return key[strings.LastIndex(key, ".")+1:] }
