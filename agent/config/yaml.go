package config

import (
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v4"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// This file decodes the YAML into a rawConfig. It keeps the syntax tree, so that an invalid value that is found later
// can be traced to its line.

const (
	allKeysHint = "see `mxshieldctl manual config` for all keys"
	keysHint    = allKeysHint + "; nested keys, such as those of dns and block, must be indented"

	yamlHint = "check the indentation and the brackets, and quote a value that starts with one of ! * @ % [; " +
		"see `mxshieldctl manual config` for examples"
)

// A document is a decoded config file together with its syntax tree.
type document struct {
	raw   rawConfig
	root  *yaml.Node // nil for an empty file
	lines []string

	keysSetToNone map[string]bool // keys set to "none", which can mean something other than []
	typeErrs      []*Error        // errors for unknown keys and values of the wrong type
}

// normalizeText converts src to UTF-8 with LF line endings. Invalid bytes become U+FFFD, which only a comment may have.
func normalizeText(src []byte) string {
	text, _, _ := transform.String(unicode.BOMOverride(unicode.UTF8.NewDecoder()), string(src)) // cannot fail
	return strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(text)
}

// unsupportedChars matches the characters that the library rejects even in a comment, or takes for the end of a line.
// NUL is left to the library, because it indicates a wrong encoding of the whole file.
var unsupportedChars = regexp.MustCompile(`[\x01-\x08\x0b-\x1f\x7f-\x9f\x{2028}\x{2029}\x{fffe}\x{ffff}]`)

// readYAML decodes src without validating the values.
func readYAML(src []byte) (*document, *Error) {
	text := unsupportedChars.ReplaceAllString(normalizeText(src), "\ufffd")
	text = strings.Replace(text, "%YAML 1.2\n", "%YAML 1.1\n", 1) // the library rejects this directive
	doc := &document{lines: slices.Collect(strings.Lines(text)), keysSetToNone: map[string]bool{}}

	files, err := parseDocuments(text)
	if err != nil {
		if cause := findInvisibleCause(doc.lines, err); cause != nil {
			return nil, cause
		}
		return nil, doc.explain(err)
	}
	files = slices.DeleteFunc(files, func(n yaml.Node) bool { return isNull(n.Content[0]) })
	if len(files) == 0 {
		return doc, nil
	}
	if len(files) > 1 {
		return nil, errorAtLine(files[1].Content[0].Line, "remove the line with --- or ... before this one",
			"a second YAML document starts here and would be ignored")
	}

	doc.root = files[0].Content[0]
	if err := checkLiterals(doc.root); err != nil {
		return nil, err
	}
	// Decoding rejects duplicate keys, and aliases that are recursive or expand to too many values. coerce relies on it.
	if err := doc.root.Load(new(any)); err != nil {
		return nil, doc.explain(err)
	}

	const topLevel = "" // the key of the root
	doc.root = doc.coerce(topLevel, doc.root, reflect.TypeFor[rawConfig]())
	if err := doc.root.Load(&doc.raw); err != nil {
		return nil, doc.explain(err)
	}
	return doc, nil
}

// parseDocuments returns the syntax tree of each YAML document in text.
func parseDocuments(text string) (documents []yaml.Node, err error) {
	err = yaml.Load([]byte(text), &documents, yaml.WithAllDocuments())
	return documents, err
}

// explain converts an error of the YAML library to an *Error.
func (d *document) explain(err error) *Error {
	libErr, ok := errors.AsType[*yaml.LoadError](err)
	if !ok {
		return &Error{Text: err.Error(), Hint: yamlHint}
	}

	e := errorAtLine(min(libErr.Mark.Line, len(d.lines)), yamlHint, "%.200s", libErr.Message)
	switch {
	case strings.Contains(e.Text, "already defined"):
		e.Hint = "a key may appear only once, so remove one of the two or merge their values"
	case strings.Contains(e.Text, "mapping values are not allowed"):
		e.Hint = "check the indentation, and quote a value that ends in a colon or has a space after one"
	case strings.Contains(e.Text, "control characters"):
		e.Hint = "save the file as UTF-8, or as UTF-16 with a byte order mark"
	case libErr.ContextMsg == "while scanning a quoted scalar":
		e.Line = libErr.ContextMark.Line
		e.Hint = "close the quotes that open on this line; use single quotes around a backslash"
	case strings.Contains(e.Text, "did not find expected ','") && libErr.ContextMark.Line < e.Line:
		e.Text += fmt.Sprintf(" by line %d", e.Line)
		e.Line = libErr.ContextMark.Line
		e.Hint = "close the bracket or brace that opens on this line, and separate its items with commas"
	case e.Line > 0 && strings.HasPrefix(strings.TrimLeft(d.lines[e.Line-1], " "), "\t"):
		e.Text = "this line is indented with a tab"
		e.Hint = "indent with spaces, not tabs"
	}
	return e
}

// maxMappingKeys limits the library's search for duplicate keys, which takes quadratic time.
const maxMappingKeys = 1000

// checkLiterals rejects valid YAML that does not mean what it seems to. For example, !192.0.2.7 is a tag without a
// value, and a no-break space is part of a value.
func checkLiterals(n *yaml.Node) *Error {
	if n.Style&yaml.TaggedStyle != 0 && !strings.HasPrefix(n.Tag, "!!") {
		return errorAtLine(n.Line, fmt.Sprintf("quote the value if you mean it literally: %.60q", n.Tag),
			"%.60s starts with !, which introduces a tag in YAML", n.Tag)
	}
	if n.Kind == yaml.MappingNode && len(n.Content) > 2*maxMappingKeys {
		return errorAtLine(n.Line, "start each list item with a hyphen", "a mapping has more than %d keys", maxMappingKeys)
	}
	for _, r := range n.Value {
		if r == '\ufffd' || n.Style == 0 && isInvisible(r) {
			return invisibleCharError(n.Line, r)
		}
	}

	for _, child := range n.Content {
		if err := checkLiterals(child); err != nil {
			return err
		}
	}
	return nil
}

// describeValue returns a description of v that is short enough for an error message.
func describeValue(v any) string {
	if n, ok := asNumber(v); ok {
		v = n
	}

	switch v.(type) {
	case string:
		return fmt.Sprintf("%.40q", v)
	case float64:
		return fmt.Sprintf("%.15g", v)
	case []any:
		return "a list"
	case map[string]any:
		return "a mapping"
	}
	return fmt.Sprint(v)
}

// lineForPath returns the line number of the value at a path such as "block.for" or "dns.lists[2]". If the value is
// absent, it returns the line of the nearest enclosing one.
func (d *document) lineForPath(path string) (line int) {
	n := d.root
	for _, part := range strings.FieldsFunc(path, func(r rune) bool { return strings.ContainsRune(".[]", r) }) {
		n = child(n, part)
		if n == nil {
			break
		}
		line = n.Line
	}
	return line
}

// child returns the element of n with the given key or index, or nil if there is none.
func child(n *yaml.Node, keyOrIndex string) *yaml.Node {
	if n == nil {
		return nil
	}
	if i, err := strconv.Atoi(keyOrIndex); err == nil && n.Kind == yaml.SequenceNode && i < len(n.Content) {
		return n.Content[i]
	}
	for entry := range slices.Chunk(n.Content, 2) {
		if n.Kind == yaml.MappingNode && entry[0].Value == keyOrIndex {
			return entry[1]
		}
	}
	return nil
}

func isNull(n *yaml.Node) bool { return n.ShortTag() == "!!null" }
