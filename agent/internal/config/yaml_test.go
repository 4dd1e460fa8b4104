package config

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/mxshield/mxshield/scripts/seeds"
)

// encodeUTF16 encodes s as UTF-16 with a byte order mark, which editors call "Unicode".
func encodeUTF16(order binary.AppendByteOrder, s string) []byte {
	b := order.AppendUint16(nil, 0xfeff)
	for _, u := range utf16.Encode([]rune(s)) {
		b = order.AppendUint16(b, u)
	}
	return b
}

// The encoding and line endings of a file must affect neither its meaning nor the line numbers of its errors.
func TestParseAcceptsCommonEncodings(t *testing.T) {
	const good, bad = "# Überschrift\nattach: tcx\nallow:\n  - 192.0.2.1\n  - 192.0.2.2\n", "# Überschrift\nattach: tcx\n\nallow:\n  - 192.0.2.1\n  - 192.0.2.300\n"
	want, err := Parse("f", []byte(good))
	if err != nil {
		t.Fatal(err)
	}
	for name, save := range map[string]func(s string) []byte{
		"unchanged":                   func(s string) []byte { return []byte(s) },
		"UTF-8 with BOM":              func(s string) []byte { return append([]byte("\ufeff"), s...) },
		"UTF-16 LE":                   func(s string) []byte { return encodeUTF16(binary.LittleEndian, s) },
		"UTF-16 BE":                   func(s string) []byte { return encodeUTF16(binary.BigEndian, strings.ReplaceAll(s, "\n", "\r\n")) },
		"CRLF":                        func(s string) []byte { return []byte(strings.ReplaceAll(s, "\n", "\r\n")) },
		"CR":                          func(s string) []byte { return []byte(strings.ReplaceAll(s, "\n", "\r")) },
		"trailing spaces":             func(s string) []byte { return []byte(strings.ReplaceAll(s, "\n", " \t\n")) },
		"no last newline":             func(s string) []byte { return []byte(strings.TrimSuffix(s, "\n")) },
		"Latin-1 comment":             func(s string) []byte { return []byte(strings.ReplaceAll(s, "Ü", "\xdc")) },
		"no-break space in a comment": func(s string) []byte { return []byte(strings.ReplaceAll(s, "Ü", "\u00a0")) },
	} {
		if got, err := Parse("f", save(good)); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %v", name, err)
		}
		var e *Error
		if _, err := Parse("f", save(bad)); !errors.As(err, &e) || e.Line != 6 {
			t.Errorf("%s: %v, want line 6", name, err)
		}
	}
}

func TestYAMLSyntaxMistakesGetHints(t *testing.T) {
	for _, c := range []struct {
		src            string
		line           int
		wantText, hint string
	}{
		{"exempt: !192.0.2.7\n", 1, "!192.0.2.7 starts with !, which introduces a tag", `"!192.0.2.7"`},
		{"attach: tcx\ninterfaces: !eth0\n", 2, "!eth0", `"!eth0"`},
		{"interfaces: [!eth0]\n", 1, "!eth0", `"!eth0"`},
		{"interfaces:\n  - eth1\n  - !eth0\n", 3, "!eth0", "quote"},
		{"interfaces: *\n", 1, "*", "quote"},
		{"logs:\n  - {file: *.log}\n", 2, "*.log", `"*.log"`},
		{"traps: [*@example.org]\n", 1, "*@example.org", "quote"},
		{"traps:\n  - @old.example.org\n", 2, "@old.example.org", `"@old.example.org"`},
		{"attach: %x\n", 1, "%x", "quote"},
		{"attach:\u00a0tcx\n", 1, "space", "retype"},
		{"block:\n\u00a0 for: 1h\n", 2, "space", "retype"},
		{"# x\u00a0y\nattach: tcx\nallow:\n  - 192.0.2.1\u200b\n", 4, "invisible", "retype"},
		{"attach: tcx\nstate: /f\xfcr\n", 2, "UTF-8", "Latin-1"},
		{"attach: tcx\nstate: \"/f\xfcr\"\n", 2, "UTF-8", "Latin-1"},
		{"a\x00t\x00t\x00\n\x00", 1, "NUL", "UTF-16"},
		{"attach: tcx\n---\nattach: native\n", 3, "second YAML document", "---"},
		{"dns: {lists: &a [*a]}\n", 1, "itself", "replace the alias"},
	} {
		_, err := Parse("f", []byte(c.src))
		var e *Error
		if !errors.As(err, &e) || e.File != "f" || e.Line != c.line || !strings.Contains(e.Text, c.wantText) || !strings.Contains(e.Hint, c.hint) {
			t.Errorf("%q: %#v", c.src, err)
		}
	}
	for _, src := range []string{
		"attach: !!str tcx\n", "attach: \"tcx\"\n---\n", "%YAML 1.2\n---\nattach: tcx\n...\n", "attach: &a tcx\n",
		"state: &s /s\nattach: tcx\n", "interfaces: &i [lo]\nattach: tcx\nown_domains: []\n",
	} {
		if c, err := Parse("f", []byte(src)); err != nil || c.Attach != "tcx" {
			t.Errorf("%q: %v", src, err)
		}
	}
	c, err := Parse("f", []byte("allow: &own [192.0.2.0/24, 198.51.100.0/24]\ndns: {publish: {zone: bl.example.org, clients: *own}}\n"))
	if err != nil || len(c.Allow) != 2 || len(c.DNS.Publish.Clients) != 2 {
		t.Errorf("alias: %+v, %v", c, err)
	}
	var e *Error
	if _, err = Parse("f", []byte("allow: &own\n  - 192.0.2.0/24\n  - 0.0.0.0/0\ndns: {publish: {zone: bl.example.org, clients: *own}}\n")); !errors.As(err, &e) || e.Line != 3 {
		t.Errorf("error in an aliased value: %v", err)
	}
}

// allocatedBytes returns the number of bytes that f allocates, including those freed again.
func allocatedBytes(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

// repeatToSize repeats piece until the text has at least n bytes, replacing each %d with a counter.
func repeatToSize(piece string, n int) string {
	var b strings.Builder
	for i := 0; b.Len() < n; i++ {
		b.WriteString(strings.ReplaceAll(piece, "%d", fmt.Sprint(i)))
	}
	return b.String()
}

// The cost of accepting or rejecting a file must depend only on its length. The test measures allocations, which other
// load on the machine does not affect. Without the limits, the worst input took 1 GB, and 90 GB at the maximum file
// size.
func TestPathologicalYAMLUsesBoundedMemory(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	laughs := "x: &a0 [x,x,x,x,x,x,x,x,x]\n"
	for i := range 9 {
		laughs += fmt.Sprintf("x%d: &a%d [%s]\n", i, i+1, strings.TrimSuffix(strings.Repeat(fmt.Sprintf("*a%d,", i), 9), ","))
	}
	deep := ""
	for i := range 1000 {
		deep += strings.Repeat(" ", i) + "a:\n"
	}
	const size = 100_000
	for name, c := range map[string]struct{ src, wantText string }{
		"[": {repeatToSize("[", size), "deep"}, "{": {repeatToSize("{", size), "deep"}, "{a: ": {repeatToSize("{a: ", size), "deep"}, "- ": {repeatToSize("- ", size), "deep"},
		"? ": {repeatToSize("? ", size), "deep"}, "indentation": {deep, "deep"}, "laughs": {laughs, "expand to more than"},
		"keys": {repeatToSize("k%d: 1\n", size), "more than 1000 keys"}, "keys in braces": {"a: {" + repeatToSize("k%d: 1,", size) + "}", ""},
		"users":  {"traps: &t [" + repeatToSize("a,", 50_000) + "]\nlogs:\n" + repeatToSize("- {users: *t}\n", 50_000), "expand to more than"},
		"commas": {"allow: [" + repeatToSize(",", size), ""}, "colons": {repeatToSize(": ", size), ""}, "a: a: ": {repeatToSize("a: ", size), ""},
		"tags": {"a: " + repeatToSize("!!str ", size), ""}, "anchors": {"a: " + repeatToSize("&a ", size), ""}, "quotes": {repeatToSize("'", size), ""},
		"bars": {repeatToSize("|\n", size), ""}, "documents": {repeatToSize("--- a\n", size), "second YAML document"},
		"errors":     {"allow: [" + repeatToSize("a,", size) + "]", "allow[0]"},
		"addresses":  {"exempt:\n" + repeatToSize("- 2001:db8::%d\n", 100_000), "too many"},
		"traps":      {"traps:\n" + repeatToSize("- a%d@example.org\n", size), ""},
		"long value": {"dns: {before_accept: &a [" + repeatToSize("1,", 100_000) + "]}", "got a list"},
	} {
		var err error
		if n := allocatedBytes(func() { _, err = Parse("f", []byte(c.src)) }); n > 200<<20 {
			t.Errorf("%s: %d MB", name, n>>20)
		}
		if c.wantText != "" && (err == nil || !strings.Contains(err.Error(), c.wantText)) {
			t.Errorf("%s: %.200v, want %q", name, err, c.wantText)
		}
	}
}

// yamlFragments holds typical parts of config files, and inputs that the YAML library has mishandled.
var yamlFragments = []string{
	"a", "192.0.2.7", "-", "- ", ":", ": ", ",", "\n", "\n  ", "\n    ", "\r\n", "\r", "\t", " ", "[", "]", "{", "}", "!", "!x", "!!str ", "!!map ", "!!set ", "!!binary ", "!!null ",
	"&a ", "*a", "<<: *a", "<<: ", "? ", "|", ">", "|-\n", "'", "\"", "#", " # x\n", "%YAML 1.2\n", "---\n", "...\n", "@", "`", "~", "null", "true", "5", ".nan", "0x1f", "\ufeff", "\u00a0", "\x00", "\xff",
	"exempt: ", "interfaces: ", "allow: ", "logs:\n  - ", "{file: /a}", "dns: ", "lists: ", "block:\n  ", "for: 1h", "weights: {", "ports: ", "mx: ", "before_accept: ", "cluster: ",
}

// Any combination of fragments must yield either a config or errors that can be shown to the user.
func TestRandomYAMLYieldsConfigOrError(t *testing.T) {
	r := rand.New(rand.NewPCG(seeds.ForTest(t), 1))
	for range 30_000 {
		var src bytes.Buffer
		for range 1 + r.IntN(12) {
			src.WriteString(yamlFragments[r.IntN(len(yamlFragments))])
		}
		checkParseInvariants(t, src.Bytes())
	}
}

func TestErrorInListOfSeveralLinesNamesItsLine(t *testing.T) {
	for src, want := range map[string]int{
		"allow: 192.0.2.1\n  -192.0.2.2\n":              2,
		"allow: 192.0.2.1\n  -192.0.2.2\n  192.0.2.3":   2,
		"allow:\n\n  192.0.2.1\n  - 192.0.2.2\n":        4,
		"allow:\n  192.0.2.1\n  bad\n\ndry_run: true\n": 3,
	} {
		_, err := Parse("f", []byte(src))
		var got *Error
		if !errors.As(err, &got) || got.Line != want {
			t.Errorf("Parse(%q) = %v, want an error in line %d", src, err, want)
		}
	}
}

// checkParseInvariants verifies the properties that Parse must satisfy for any input.
func checkParseInvariants(t *testing.T, src []byte) {
	t.Helper()
	c, err := Parse("f", src)
	if (c == nil) == (err == nil) {
		t.Fatalf("%q: %v, %v", src, c, err)
	}
	if c != nil && (len(c.Interfaces) == 0 || len(c.Ports.MX)+len(c.Ports.Submission) == 0 || c.Block.Duration <= 0 || c.Block.MaxDuration < c.Block.Duration) {
		t.Fatalf("%q: %+v", src, c)
	}
	all := []error{err}
	if many, ok := err.(interface{ Unwrap() []error }); ok {
		all = many.Unwrap()
	}
	for _, err := range all {
		var e *Error
		if err != nil && (!errors.As(err, &e) || e.File != "f" || e.Text == "" || e.Hint == "" || e.Line > bytes.Count(src, []byte("\n"))+bytes.Count(src, []byte("\r"))+1) {
			t.Fatalf("%q: %#v", src, err)
		}
	}
}
