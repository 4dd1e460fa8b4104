package config

import (
	"errors"
	"fmt"
	"reflect"
	"sort"
	"strings"

	"github.com/goccy/go-yaml"
	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/lexer"
	"github.com/goccy/go-yaml/parser"
)

// This file stands between a file and the YAML library: whatever somebody saved, the answer is the keys or an *Error.

const (
	keysHint = "`mxshieldctl manual config` lists the keys with examples; those of dns, block and the like stand indented under them"
	yamlHint = "mxshield-agent --help names the page with all keys; YAML wants spaces, not tabs, for indentation"
)

// readYAML reads the keys of a file as they stand.
func readYAML(name string, src []byte) (*tree, error) {
	text := plainText(src)
	t, err := load(text)
	var p *panicError
	if errors.As(err, &p) {
		lines := strings.SplitAfter(text, "\n")
		// The library tells no line then. What it cannot stand is in the last line of the shortest beginning that makes it panic.
		n := sort.Search(len(lines)-1, func(n int) bool {
			_, err := load(strings.Join(lines[:n+1], ""))
			return errors.As(err, &p)
		})
		return nil, &Error{File: name, Line: n + 1, Text: fmt.Sprintf("the YAML reader cannot make anything of this line (%.100v)", p.value), Hint: "quote the values of that line, or write it another way; " + keysHint}
	}
	if err != nil {
		return nil, yamlError(name, err)
	}
	for _, e := range t.misfits {
		e.File = name
	}
	return t, nil
}

// A panicError is a panic of the library: 1.19.2 has some, over a tag without a value in a list of texts for one.
type panicError struct{ value any }

func (p *panicError) Error() string { return fmt.Sprint(p.value) }

// load passes the text to the YAML library after it was checked.
func load(text string) (t *tree, err error) {
	defer func() {
		if p := recover(); p != nil {
			t, err = nil, &panicError{p}
		}
	}()
	tokens := lexer.Tokenize(text)
	if err := newGuard(text).check(tokens); err != nil {
		return nil, err
	}
	f, err := parser.Parse(tokens, 0)
	if err != nil {
		return nil, err
	}
	if t, err = newTree(f); err != nil {
		return nil, err
	}
	if t.root == nil {
		return t, nil
	}
	return t, yaml.NodeToValue(t.fit("", t.root, reflect.TypeFor[file]()), &t.file, yaml.Strict())
}

// yamlError puts an error of the YAML library into our own words.
func yamlError(name string, err error) error {
	var ours *Error
	if errors.As(err, &ours) {
		ours.File = name
		return ours
	}
	e := &Error{File: name, Hint: yamlHint}
	var y yaml.Error
	if !errors.As(err, &y) {
		e.Text, _, _ = strings.Cut(err.Error(), "\n")
		return e
	}
	if t := y.GetToken(); t != nil && t.Position != nil {
		e.Line = t.Position.Line
	}
	e.Text = y.GetMessage()
	var wrong *yaml.TypeError
	var node *yaml.UnexpectedNodeTypeError
	var unknown *yaml.UnknownFieldError
	switch {
	case errors.As(err, &wrong):
		key, want := keyBefore(y), valueWord(wrong.DstType)
		e.Text = key + fmt.Sprintf("there is %s where %s is expected", valueWord(wrong.SrcType), want)
		switch e.Hint = keysHint; want {
		case "a number":
			e.Hint = "for example: " + key + "10"
		case "a text":
			e.Hint = "one value is meant: " + key + "VALUE, without brackets or braces"
		}
	case errors.As(err, &node):
		e.Hint = keysHint
		e.Text = keyBefore(y) + strings.NewReplacer("sequence", "list", "string", "text").Replace(e.Text)
	case errors.As(err, &unknown) && unknown.Token != nil:
		e.Text = fmt.Sprintf("%.40q is no key", unknown.Token.Value)
		e.Hint = keysHint
	}
	return e
}

// keyBefore names the key whose value is wrong, if it stands on the same line.
func keyBefore(err yaml.Error) string {
	if t := err.GetToken(); t != nil && t.Prev != nil && t.Prev.Prev != nil && t.Prev.Value == ":" {
		return fmt.Sprintf("%.40s: ", t.Prev.Prev.Value)
	}
	return ""
}

// valueWord returns the usual word for values of a type.
func valueWord(t reflect.Type) string {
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
		return "a text"
	}
	return "a number"
}

// brief returns a value in the length that fits into an error. Aliases can make the value of a short file very long.
func brief(v any) string {
	switch t := reflect.TypeOf(v); valueWord(t) {
	case "a list", "a mapping (key: value)", "nothing":
		return valueWord(t)
	}
	return fmt.Sprintf("%.40v", v)
}

// A tree is a file that could be read, with its lines.
type tree struct {
	file    file
	root    ast.Node // nil: an empty file
	anchors map[string]*anchor
	aliased int // values that aliases put in

	none    map[string]bool // lists of which the file says none; [] is not the same for all
	misfits []*Error        // values that no field can take
}

// An anchor is a value that is named with & and put in elsewhere with *.
type anchor struct {
	value ast.Node
	size  int // values in it; 0: not at its end yet
}

// maxAliased bounds the values that aliases put in: nine lists of nine aliases each would be a billion.
const maxAliased = 100_000

func newTree(f *ast.File) (*tree, error) {
	t := &tree{anchors: map[string]*anchor{}, none: map[string]bool{}}
	for _, d := range f.Docs {
		if _, directive := d.Body.(*ast.DirectiveNode); directive || d.Body == nil {
			continue
		}
		t.root = d.Body
	}
	_, err := t.size(t.root)
	return t, err
}

// size counts the values in a node, with what aliases put in.
func (t *tree) size(n ast.Node) (size int, err error) {
	add := func(list ...ast.Node) {
		for _, n := range list {
			if err == nil && n != nil {
				var more int
				more, err = t.size(n)
				size += more
			}
		}
	}
	switch n := n.(type) {
	case *ast.MappingNode:
		for _, v := range n.Values {
			add(v)
		}
	case *ast.MappingValueNode:
		add(n.Key, n.Value)
	case *ast.SequenceNode:
		add(n.Values...)
	case *ast.TagNode:
		add(n.Value)
	case *ast.AnchorNode:
		a := &anchor{value: n.Value}
		t.anchors[n.Name.GetToken().Value] = a
		add(n.Value)
		a.size = size + 1
	case *ast.AliasNode:
		a := t.anchors[n.Value.GetToken().Value]
		switch {
		case a == nil: // the library says so
		case a.size == 0:
			return 0, &Error{Line: lineOf(n), Text: fmt.Sprintf("the value of &%.40s has itself in it", n.Value.GetToken().Value), Hint: "write out what is meant"}
		default:
			size = a.size
			t.aliased += size
		}
		if t.aliased > maxAliased {
			return 0, &Error{Line: lineOf(n), Text: fmt.Sprintf("the aliases (*NAME) of this file stand for more than %d values", maxAliased), Hint: "write out what is meant; long allow lists belong into `mxshieldctl allow add`"}
		}
	}
	return size + 1, err
}

func lineOf(n ast.Node) int {
	if n == nil || n.GetToken() == nil || n.GetToken().Position == nil {
		return 0
	}
	return n.GetToken().Position.Line
}

// line finds the line of a value such as "$.block.for" or "$.dns.lists[2]", or of the nearest thing around it that stands there.
func (t *tree) line(path string) (line int) {
	defer func() { _ = recover() }() // a node that the library left half made: line is that of what is around it
	n := t.root
	for _, part := range strings.FieldsFunc(path, func(r rune) bool { return strings.ContainsRune("$.[]", r) }) {
		n = t.child(n, part)
		l := lineOf(n)
		if l == 0 {
			break
		}
		line = l
	}
	return line
}

// child is what stands in n under a key or a number.
func (t *tree) child(n ast.Node, part string) ast.Node {
	switch n := n.(type) {
	case *ast.AnchorNode:
		return t.child(n.Value, part)
	case *ast.AliasNode:
		return t.child(t.anchors[n.Value.GetToken().Value].value, part)
	case *ast.TagNode:
		return t.child(n.Value, part)
	case *ast.SequenceNode:
		var i int
		if _, err := fmt.Sscan(part, &i); err == nil && i < len(n.Values) {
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
