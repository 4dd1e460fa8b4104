package config

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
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
	const good = "# Überschrift\nattach: tcx\nallow:\n  - 192.0.2.1\n  - 192.0.2.2\n"
	const bad = "# Überschrift\nattach: tcx\n\nallow:\n  - 192.0.2.1\n  - 192.0.2.300\n"
	const badLine = 6
	want := mustParse(t, good)
	crlf := func(s string) string { return strings.ReplaceAll(s, "\n", "\r\n") }

	for name, save := range map[string]func(s string) []byte{
		"unchanged":                   func(s string) []byte { return []byte(s) },
		"UTF-8 with BOM":              func(s string) []byte { return append([]byte("\ufeff"), s...) },
		"UTF-16 LE":                   func(s string) []byte { return encodeUTF16(binary.LittleEndian, s) },
		"UTF-16 BE":                   func(s string) []byte { return encodeUTF16(binary.BigEndian, crlf(s)) },
		"CRLF":                        func(s string) []byte { return []byte(crlf(s)) },
		"CR":                          func(s string) []byte { return []byte(strings.ReplaceAll(s, "\n", "\r")) },
		"trailing spaces":             func(s string) []byte { return []byte(strings.ReplaceAll(s, "\n", " \t\n")) },
		"no last newline":             func(s string) []byte { return []byte(strings.TrimSuffix(s, "\n")) },
		"Latin-1 comment":             func(s string) []byte { return []byte(strings.ReplaceAll(s, "Ü", "\xdc")) },
		"no-break space in a comment": func(s string) []byte { return []byte(strings.ReplaceAll(s, "Ü", "\u00a0")) },
	} {
		wantSameConfig(t, name, mustParse(t, string(save(good))), want)
		wantErrorAt(t, string(save(bad)), badLine, "192.0.2.300")
	}
}

func TestYAMLSyntaxMistakesGetHints(t *testing.T) {
	for _, tt := range []struct {
		src            string
		line           int
		wantText, hint string
	}{
		{"exempt: !192.0.2.7\n", 1, "!192.0.2.7 starts with !, which introduces a tag", `"!192.0.2.7"`},
		{"attach: tcx\ninterfaces: !eth0\n", 2, "!eth0", `"!eth0"`},
		{"interfaces: [!eth0]\n", 1, "!eth0", `"!eth0"`},
		{"interfaces:\n  - eth1\n  - !eth0\n", 3, "!eth0", "quote"},
		{"interfaces: *\n", 1, "expected", "quote"},
		{"logs:\n  - {file: *.log}\n", 2, ".log", "quote"},
		{"traps: [*@example.org]\n", 1, "@example.org", "quote"},
		{"traps:\n  - @old.example.org\n", 2, "cannot start", "quote"},
		{"attach: %x\n", 1, "cannot start", "quote"},
		{"attach:\u00a0tcx\n", 1, "invisible", "retype"},
		{"block:\n\u00a0 for: 1h\n", 2, "invisible", "retype"},
		{"# x\u00a0y\nattach: tcx\nallow:\n  - 192.0.2.1\u200b\n", 4, "invisible", "retype"},
		{"attach: tcx\nstate: /f\xfcr\n", 2, "UTF-8", "save the file"},
		{"attach: tcx\nstate: \"/f\xfcr\"\n", 2, "UTF-8", "save the file"},
		{"a\x00t\x00t\x00\n\x00", 0, "control characters", "UTF-16"},
		{"attach: tcx\n---\nattach: native\n", 3, "second YAML document", "---"},
		{"dns: {lists: &a [*a]}\n", 1, "itself", "brackets"},
		{"block:\n\tfor: 1h\n", 2, "indented with a tab", "spaces"},
		{"block:\n  for: 1h\n\tmax: 2h\n", 3, "indented with a tab", "spaces"},
		{"contact: \"abc\nattach: tcx\n", 1, "end of stream", "close the quotes"},
		{"allow: [\nattach: tcx\ndry_run: true\n", 1, "']' by line 3", "close the bracket"},
		{"block: {for:24h}\n", 1, `a space is missing after "for:"`, "{for: VALUE}"},
		{"weights: {auth_failure:40}\n", 1, `a space is missing after "auth_failure:"`, "{auth_failure: VALUE}"},
		{"feeds: [{name: own, file:/a}]\n", 1, `a space is missing after "file:"`, "{file: VALUE}"},
		{"ports: {mx: 25, 2525}\n", 1, `"2525" is read as a key`, "[A, B]"},
		{"dns: {resolvers: 192.0.2.1, 192.0.2.2:53}\n", 1, "needs brackets", "[A, B]"},
		{"limits: {syn_total: 10,000}\n", 1, `"000" is read as a key`, "comma"},
		{"attach: tcx\n5: 6\n", 2, `unknown key "5"`, "manual config"},
		{"allow: [2001:db8::]\n", 1, "2001:db8:: ends in a colon", `"2001:db8::"`},
		{"allow:\n  - 2001:db8::\n", 2, "2001:db8:: ends in a colon", `"2001:db8::"`},
		{"allow: 2001:db8::\n", 1, "not allowed", "ends in a colon"},
		{"allow:\n  - 192.0.2.1\n  -\n", 3, "a list item is empty", "remove"},
		{"weights:\n  auth_failure:\n", 2, `"auth_failure" has no value`, "remove"},
		{"weights: {auth_failure: many}\n", 1, `expected a number, got "many"`, "auth_failure"},
		{"block: {ipv6_prefix: 56.5}\n", 1, `expected a whole number, got "56.5"`, "ipv6_prefix"},
		{"dry_run: y\n", 1, "expected true or false", "dry_run"},
		{"block:\n  <<: {foo: 1h}\n", 2, `unknown key "foo"`, "manual config"},
	} {
		got := wantErrorAt(t, tt.src, tt.line, tt.wantText)
		if got.File != "f" || !strings.Contains(got.Text, tt.wantText) {
			t.Errorf("Parse(%q): first error = %q, want one in file f that contains %q", tt.src, got, tt.wantText)
		}
		if !strings.Contains(got.Hint, tt.hint) {
			t.Errorf("Parse(%q): hint = %q, want one that contains %q", tt.src, got.Hint, tt.hint)
		}
	}
}

// A comment ends only at the end of its line, and may have any character that pasting or a wrong encoding leaves.
func TestCommentMayHaveControlCharacters(t *testing.T) {
	for _, char := range []string{"\x1b", "\f", "\x7f", "\u0085", "\u009f", "\u2028", "\u2029", "\uffff"} {
		comment := "# " + char + char + "dry_run: true\n"
		cfg := mustParse(t, comment+"allow: 192.0.2.1\n")
		if cfg.DryRun || len(cfg.Allow) != 1 || cfg.Allow[0].Line != 2 {
			t.Errorf("after the comment %q, DryRun = %t and Allow = %v, want false and one entry on line 2",
				comment, cfg.DryRun, cfg.Allow)
		}
		wantErrorAt(t, "attach: tcx\nstate: /a"+char+"b\n", 2, "invisible")
	}
}

// The characters that cause syntax mistakes are accepted where they are valid YAML.
func TestTagsAnchorsAndDocumentMarkersAreAccepted(t *testing.T) {
	for _, src := range []string{
		"attach: !!str tcx\n", "attach: \"tcx\"\n---\n", "%YAML 1.2\n---\nattach: tcx\n...\n", "attach: &a tcx\n",
		"state: &s /s\nattach: tcx\n", "interfaces: &i [lo]\nattach: tcx\nown_domains: []\n",
	} {
		if got := mustParse(t, src).Attach; got != "tcx" {
			t.Errorf("Parse(%q): Attach = %q, want tcx", src, got)
		}
	}
}

// An alias has the value of its anchor, and an error in it has the line of the anchor.
func TestAliasHasValueAndLineOfAnchor(t *testing.T) {
	const publishOwn = "dns: {publish: {zone: bl.example.org, clients: *own}}\n"
	cfg := mustParse(t, "allow: &own [192.0.2.0/24, 198.51.100.0/24]\n"+publishOwn)
	if len(cfg.Allow) != 2 || len(cfg.DNS.Publish.Clients) != 2 {
		t.Errorf("with an alias, allow = %v and clients = %v, want 2 entries each", cfg.Allow, cfg.DNS.Publish.Clients)
	}

	const lineOfEntry = 3
	wantErrorAt(t, "allow: &own\n  - 192.0.2.0/24\n  - 0.0.0.0/0\n"+publishOwn, lineOfEntry, "0.0.0.0/0")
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

// billionLaughs returns a short file in which each of ten lists has nine aliases of the one before.
func billionLaughs() string {
	text := "x: &a0 [x,x,x,x,x,x,x,x,x]\n"
	for i := range 9 {
		aliases := strings.Repeat(fmt.Sprintf("*a%d,", i), 9)
		text += fmt.Sprintf("x%d: &a%d [%s]\n", i, i+1, strings.TrimSuffix(aliases, ","))
	}
	return text
}

// nestedMappings returns mappings that are nested by indentation.
func nestedMappings(depth int) string {
	var text strings.Builder
	for i := range depth {
		text.WriteString(strings.Repeat(" ", i) + "a:\n")
	}
	return text.String()
}

// The cost of accepting or rejecting a file must depend only on its length. The test measures allocations, which other
// load on the machine does not affect. Without the limits, the worst input took 1 GB, and 90 GB at the maximum file
// size.
func TestPathologicalYAMLUsesBoundedMemory(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}

	const size = 100_000 // bytes
	aliasedUsers := "traps: &t [" + repeatToSize("a,", size/2) + "]\nlogs:\n" + repeatToSize("- {users: *t}\n", size/2)
	for name, tt := range map[string]struct {
		src      string
		wantText string // if empty, only the memory is checked
	}{
		"[":              {repeatToSize("[", size), "depth"},
		"{":              {repeatToSize("{", size), "depth"},
		"{a: ":           {repeatToSize("{a: ", size), "depth"},
		"- ":             {repeatToSize("- ", size), "depth"},
		"? ":             {repeatToSize("? ", size), "depth"},
		"indentation":    {nestedMappings(1000), "unknown key"},
		"laughs":         {billionLaughs(), "excessive aliasing"},
		"keys":           {repeatToSize("k%d: 1\n", size), "more than 1000 keys"},
		"keys in braces": {"a: {" + repeatToSize("k%d: 1,", size) + "}", ""},
		"users":          {aliasedUsers, "excessive aliasing"},
		"commas":         {"allow: [" + repeatToSize(",", size), ""},
		"colons":         {repeatToSize(": ", size), ""},
		"a: a: ":         {repeatToSize("a: ", size), ""},
		"tags":           {"a: " + repeatToSize("!!str ", size), ""},
		"anchors":        {"a: " + repeatToSize("&a ", size), ""},
		"quotes":         {repeatToSize("'", size), ""},
		"bars":           {repeatToSize("|\n", size), ""},
		"documents":      {repeatToSize("--- a\n", size), "second YAML document"},
		"errors":         {"allow: [" + repeatToSize("a,", size) + "]", "allow[0]"},
		"addresses":      {"exempt:\n" + repeatToSize("- 2001:db8::%d\n", size), "too many"},
		"traps":          {"traps:\n" + repeatToSize("- a%d@example.org\n", size), ""},
		"long value":     {"dns: {before_accept: &a [" + repeatToSize("1,", size) + "]}", "got a list"},
	} {
		var err error
		allocated := allocatedBytes(func() { _, err = Parse("f", []byte(tt.src)) })

		if allocated > 200<<20 {
			t.Errorf("%s: Parse allocated %d MB, want at most 200", name, allocated>>20)
		}
		if tt.wantText != "" && !strings.Contains(fmt.Sprint(err), tt.wantText) {
			t.Errorf("%s: Parse = %.200v, want an error that contains %q", name, err, tt.wantText)
		}
	}
}

// yamlFragments holds typical parts of config files, and inputs that the YAML library has mishandled.
var yamlFragments = []string{
	"a", "192.0.2.7", "-", "- ", ":", ": ", ",", "\n", "\n  ", "\n    ", "\r\n", "\r", "\t", " ", "[", "]", "{", "}",
	"!", "!x", "!!str ", "!!map ", "!!set ", "!!binary ", "!!null ",
	"&a ", "*a", "<<: *a", "<<: ", "? ", "|", ">", "|-\n", "'", "\"", "#", " # x\n", "%YAML 1.2\n", "---\n", "...\n",
	"@", "`", "~", "null", "true", "5", ".nan", "0x1f", "\ufeff", "\u00a0", "\x00", "\xff",
	"exempt: ", "interfaces: ", "allow: ", "logs:\n  - ", "{file: /a}", "dns: ", "lists: ", "block:\n  ", "for: 1h",
	"weights: {", "ports: ", "mx: ", "before_accept: ", "cluster: ",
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
	for src, wantLine := range map[string]int{
		"allow: 192.0.2.1\n  -192.0.2.2\n":              2,
		"allow: 192.0.2.1\n  -192.0.2.2\n  192.0.2.3":   2,
		"allow:\n\n  192.0.2.1\n  - 192.0.2.2\n":        4,
		"allow:\n  192.0.2.1\n  bad\n\ndry_run: true\n": 3,
		"allow: # office\n  192.0.2.1\n  - 192.0.2.2":   3,
		"allow:\n # a\n\n # b\n  192.0.2.1\n  - x\n":    6,
		"allow: # a\r\n\r\n  192.0.2.1\r\n  - x\r\n":    4,
		"allow: &office\n  192.0.2.1\n  - 192.0.2.2":    3,
		"allow: &office # a\n  192.0.2.1\n  bad # b":    3,
	} {
		wantErrorAt(t, src, wantLine, "")
	}
}

func TestNumbersAreDecimal(t *testing.T) {
	for written, meant := range map[string]string{
		"ports: {mx: [025]}":            "ports: {mx: [25]}",
		"block: {threshold: 0100}":      "block: {threshold: 100}",
		"weights: {auth_failure: 040}":  "weights: {auth_failure: 40}",
		"weights: {auth_failure: '40'}": "weights: {auth_failure: 40}",
		"dns: {lists: [{zone: zen.spamhaus.org, rate: 010, daily: 10_000}]}": "" +
			"dns: {lists: [{zone: zen.spamhaus.org, rate: 10, daily: 10000}]}",
	} {
		wantEquivalent(t, written, meant)
	}
}

func TestTextIsNotReadAsNumber(t *testing.T) {
	for _, want := range []string{"0301234", "+15555550100", "1.10"} {
		if got := mustParse(t, "contact: "+want).TellBlocked.Contact; got != want {
			t.Errorf("contact: %s is read as %q", want, got)
		}
	}
}

// checkParseInvariants verifies the properties that Parse must satisfy for any input.
func checkParseInvariants(t *testing.T, src []byte) {
	t.Helper()
	cfg, err := Parse("f", src)
	if (cfg == nil) == (err == nil) {
		t.Fatalf("Parse(%q) = %v, %v, want either a config or an error", src, cfg, err)
	}

	if cfg != nil {
		if len(cfg.Interfaces) == 0 || len(cfg.Ports.Configured()) == 0 {
			t.Fatalf("Parse(%q) protects %v on %q, want a port and an interface", src, cfg.Ports, cfg.Interfaces)
		}
		if b := cfg.Block; b.Duration <= 0 || b.MaxDuration < b.Duration {
			t.Fatalf("Parse(%q) blocks for %v to %v, want a positive range", src, b.Duration, b.MaxDuration)
		}
		return
	}

	lastLine := bytes.Count(src, []byte("\n")) + bytes.Count(src, []byte("\r")) + 1
	for _, err := range splitErrors(err) {
		e, ok := errors.AsType[*Error](err)
		isComplete := ok && e.File == "f" && e.Text != "" && e.Hint != ""
		if !isComplete || e.Line > lastLine {
			t.Fatalf("Parse(%q) = %#v, want an *Error with a text, a hint and a line of the file", src, err)
		}
	}
}

func TestColonInListWithinBraces(t *testing.T) {
	for src, same := range map[string]string{
		"dns: {own: [2001:db8::25]}":                     `dns: {own: ["2001:db8::25"]}`,
		"dns: {own: [ 2001:db8::/64 , 192.0.2.25 ]}":     `dns: {own: ["2001:db8::/64", 192.0.2.25]}`,
		"dns: {own: [\n  2001:db8::25 # a: [b\n  ]}":     `dns: {own: ["2001:db8::25"]}`,
		"dns: {resolvers: [::1, 192.0.2.53:5353]}":       `dns: {resolvers: ["::1", "192.0.2.53:5353"]}`,
		"dns: {resolvers: ['[::1]:54', 2001:db8::53]}":   `dns: {resolvers: ["[::1]:54", "2001:db8::53"]}`,
		"dns: {resolvers: [192.0.2.53:5353]}":            `dns: {resolvers: ["192.0.2.53:5353"]}`,
		"{allow: [spf:example.org, host:a.example.org]}": `allow: ["spf:example.org", "host:a.example.org"]`,
		"{allow: [::1], logs: [journal: mail]}":          `{allow: ["::1"], logs: [{journal: mail}]}`,
	} {
		wantSameConfig(t, src, mustParse(t, src), mustParse(t, same))
	}

	wantErrorAt(t, "dns: {own: [2001:db8::25,\n  2001:db8::zz]}\n", 2, "2001:db8::zz")
	wantErrorAt(t, "dns: {own: [2001:db8::25]}\n\nbogus: 1\n", 3, "bogus")
	wantErrorAt(t, "attach: tcx\ndns: {own: [address: 192.0.2.25]}\n", 2, "mapping")
	wantErrorAt(t, "{feeds: [https://a.example:8443/x.txt]}\n", 1, "unknown feed preset")
}
