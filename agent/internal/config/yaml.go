package config

import (
	"errors"
	"fmt"
	"reflect"
	"sort"
	"strconv"
	"strings"

	"github.com/goccy/go-yaml"
	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/lexer"
	"github.com/goccy/go-yaml/parser"
)

// This file wraps the YAML library so that any input yields either the decoded keys or an *Error.

const (
	keysHint = "see `mxshieldctl manual config` for all keys; " +
		"nested keys, such as those of dns and block, must be indented"
	yamlHint = "check the YAML syntax, and indent with spaces, not tabs; see `mxshieldctl manual config` for examples"
)

// readYAML decodes src without validating the values.
func readYAML(src []byte) (*document, *Error) {
	text := normalizeText(src)
	doc, err := decodeYAML(text)
	if p, ok := errors.AsType[*panicError](err); ok {
		return nil, locatePanic(text, p)
	}
	if err != nil {
		return nil, explainYAMLError(err)
	}
	return doc, nil
}

// locatePanic converts a panic in the YAML library to an *Error. A panic carries no line number, so locatePanic
// searches for the shortest prefix of the text that causes one. Its last line is the offending one.
func locatePanic(text string, p *panicError) *Error {
	lines := strings.SplitAfter(text, "\n")
	last := sort.Search(len(lines)-1, func(n int) bool {
		_, err := decodeYAML(strings.Join(lines[:n+1], ""))
		return errors.As(err, &p) // p ends up as the panic of the shortest prefix
	})

	return errorAtLine(last+1, "quote the values on this line; "+keysHint,
		"cannot parse this line as YAML (%.100v)", p.value)
}

// A panicError wraps a panic in the YAML library. Version 1.19.2 panics, for example, on a tag without a value in a
// list of strings.
type panicError struct{ value any }

func (p *panicError) Error() string { return fmt.Sprint(p.value) }

// decodeYAML checks the tokens of text and then decodes it with the YAML library.
func decodeYAML(text string) (doc *document, err error) {
	defer func() {
		if p := recover(); p != nil {
			doc = nil
			err = &panicError{p}
		}
	}()

	tokens := lexer.Tokenize(text)
	if err := checkTokens(text, tokens); err != nil {
		return nil, err
	}
	file, err := parser.Parse(tokens, 0)
	if err != nil {
		return nil, err
	}

	if doc, err = newDocument(file); err != nil {
		return nil, err
	}
	if doc.root == nil {
		return doc, nil
	}
	root := doc.coerce("", doc.root, reflect.TypeFor[rawConfig]())
	return doc, yaml.NodeToValue(root, &doc.raw, yaml.Strict())
}

// explainYAMLError converts an error of decodeYAML to an *Error. It rewords the messages of the YAML library that name
// Go types or YAML jargon, and adds a hint.
func explainYAMLError(err error) *Error {
	if configErr, ok := errors.AsType[*Error](err); ok {
		return configErr
	}

	result := &Error{Hint: yamlHint}
	libErr, ok := errors.AsType[yaml.Error](err)
	if !ok {
		result.Text, _, _ = strings.Cut(err.Error(), "\n")
		return result
	}
	if t := libErr.GetToken(); t != nil && t.Position != nil {
		result.Line = t.Position.Line
	}
	result.Text = libErr.GetMessage()

	var typeErr *yaml.TypeError
	var node *yaml.UnexpectedNodeTypeError
	var unknown *yaml.UnknownFieldError
	switch {
	case errors.As(err, &typeErr):
		key := keyPrefixForError(libErr)
		want := describeType(typeErr.DstType)
		result.Text = key + fmt.Sprintf("expected %s, got %s", want, describeType(typeErr.SrcType))
		result.Hint = keysHint
		switch want {
		case "a number":
			result.Hint = "use a number, as in " + key + "10"
		case "a string":
			result.Hint = "use a single value, as in " + key + "VALUE, without brackets or braces"
		}
	case errors.As(err, &node):
		result.Hint = keysHint
		result.Text = keyPrefixForError(libErr) + strings.ReplaceAll(result.Text, "sequence", "list")
	case errors.As(err, &unknown) && unknown.Token != nil:
		result.Text = fmt.Sprintf("unknown key %.40q", unknown.Token.Value)
		result.Hint = unknownKeyHint(unknown.Token.Value)
	}
	return result
}

// keyPrefixForError returns "key: " for the key of the invalid value if both are on the same line, and otherwise "".
func keyPrefixForError(err yaml.Error) string {
	t := err.GetToken()
	followsColon := t != nil && t.Prev != nil && t.Prev.Value == ":"
	if followsColon && t.Prev.Prev != nil {
		return fmt.Sprintf("%.40s: ", t.Prev.Prev.Value)
	}
	return ""
}

// describeType returns the name of type t for use in error messages.
func describeType(t reflect.Type) string {
	if t == nil {
		return "nothing"
	}

	switch t.Kind() {
	case reflect.Slice, reflect.Array:
		return "a list"
	case reflect.Map, reflect.Struct, reflect.Pointer:
		return "a mapping (key: value)"
	case reflect.Bool:
		return "true or false"
	case reflect.String:
		return "a string"
	}
	return "a number"
}

// describeValue returns a description of v that is short enough for an error message. Aliases can make a value very
// long even in a short file.
func describeValue(v any) string {
	switch v.(type) {
	case string:
		return fmt.Sprintf("%.40q", v)
	case float64:
		return fmt.Sprintf("%.15g", v)
	case bool, int, int64, uint64:
		return fmt.Sprint(v)
	}
	return describeType(reflect.TypeOf(v))
}

// A document is a decoded config file together with its syntax tree, which provides line numbers.
type document struct {
	raw               rawConfig
	root              ast.Node // nil for an empty file
	anchors           map[string]*yamlAnchor
	aliasedValueCount int // number of values inserted by aliases

	keysSetToNone map[string]bool // keys set to "none", which can mean something other than []
	typeErrs      []*Error        // errors for values of the wrong type
}

// A yamlAnchor is a YAML value that is named with & and referenced with *.
type yamlAnchor struct {
	value ast.Node
	size  int // number of values in the anchored node; 0 while being counted
}

// maxAliasedValues limits the number of values that aliases insert. Nine lists of nine aliases each would expand to
// about a billion.
const maxAliasedValues = 100_000

func newDocument(file *ast.File) (*document, error) {
	doc := &document{anchors: map[string]*yamlAnchor{}, keysSetToNone: map[string]bool{}}
	for _, d := range file.Docs {
		if _, directive := d.Body.(*ast.DirectiveNode); directive || d.Body == nil {
			continue
		}
		doc.root = d.Body
	}
	_, err := doc.countValues(doc.root)
	return doc, err
}

// countValues returns the number of values in n, with aliases expanded. It records the anchors on its way, and fails if
// an alias is recursive or the aliases insert too many values.
func (d *document) countValues(n ast.Node) (int, error) {
	var children []ast.Node
	switch n := n.(type) {
	case nil:
		return 0, nil
	case *ast.AliasNode:
		return d.countAliasedValues(n)
	case *ast.AnchorNode:
		anchor := &yamlAnchor{value: n.Value}
		d.anchors[n.Name.GetToken().Value] = anchor
		size, err := d.countValues(n.Value)
		anchor.size = size + 1
		return anchor.size, err
	case *ast.MappingNode:
		for _, entry := range n.Values {
			children = append(children, entry)
		}
	case *ast.MappingValueNode:
		children = []ast.Node{n.Key, n.Value}
	case *ast.SequenceNode:
		children = n.Values
	case *ast.TagNode:
		children = []ast.Node{n.Value}
	}

	total := 1 // n itself
	for _, child := range children {
		size, err := d.countValues(child)
		if err != nil {
			return 0, err
		}
		total += size
	}
	return total, nil
}

// countAliasedValues is countValues for an alias. It adds the values that the alias inserts to d.aliasedValueCount.
func (d *document) countAliasedValues(alias *ast.AliasNode) (int, error) {
	name := alias.Value.GetToken().Value
	anchor, isDefined := d.anchors[name]
	if !isDefined {
		return 1, nil // the library reports the undefined alias
	}
	if anchor.size == 0 { // the alias is inside the value that is being counted
		return 0, errorAtLine(lineOf(alias), "replace the alias with its value", "the anchor &%.40s refers to itself", name)
	}

	d.aliasedValueCount += anchor.size
	if d.aliasedValueCount > maxAliasedValues {
		return 0, errorAtLine(lineOf(alias), "replace the aliases with their values; "+longAllowlistHint,
			"the aliases (*NAME) in this file expand to more than %d values", maxAliasedValues)
	}
	return anchor.size + 1, nil
}

func lineOf(n ast.Node) int {
	if n == nil || n.GetToken() == nil || n.GetToken().Position == nil {
		return 0
	}
	return n.GetToken().Position.Line
}

// lineForPath returns the line number of the value at a path such as "block.for" or "dns.lists[2]". If the value is
// absent, it returns the line of the nearest enclosing one.
func (d *document) lineForPath(path string) (line int) {
	defer func() { _ = recover() }() // if the library left a node incomplete, keep the line of its parent

	n := d.root
	for _, part := range strings.FieldsFunc(path, func(r rune) bool { return strings.ContainsRune(".[]", r) }) {
		n = d.child(n, part)
		childLine := lineOf(n)
		if childLine == 0 {
			break
		}
		line = childLine
	}
	return line
}

// child returns the element of n with the given key or index.
func (d *document) child(n ast.Node, part string) ast.Node {
	switch n := n.(type) {
	case *ast.AnchorNode:
		return d.child(n.Value, part)
	case *ast.AliasNode:
		return d.child(d.anchors[n.Value.GetToken().Value].value, part)
	case *ast.TagNode:
		return d.child(n.Value, part)
	case *ast.SequenceNode:
		if i, err := strconv.Atoi(part); err == nil && i < len(n.Values) {
			return n.Values[i]
		}
	case *ast.MappingNode:
		for _, v := range n.Values {
			if v.Key.GetToken().Value == part {
				return v.Value
			}
		}
	}
	return nil
}
