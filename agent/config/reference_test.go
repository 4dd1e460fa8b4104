package config

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/parse/format"
	"github.com/mxshield/mxshield/gossip"
	"github.com/mxshield/mxshield/scripts/reference"
)

// The manual's table of config keys is generated from keyDocs. The tests in this file check each documented default and
// range against the parser, so that the table cannot be wrong.

// A keyDoc describes one config key for the manual. All values are YAML in flow style.
type keyDoc struct {
	key     string // dotted path; "[]" marks the item of a list
	typ     string // overrides the type of the struct field
	def     string // default value, which must be equivalent to leaving the key out
	unset   string // describes a default that cannot be written as a value
	needed  bool   // the enclosing mapping is invalid if it has only the keys in with
	with    string // sibling keys that the key needs
	limit   limit
	example string // a value that differs from the default; empty for a section
	special change // a change that is applied differently than setting the example
	meaning string
}

// A change is a change of a key from one value to another, with its description.
type change struct{ from, to, text string }

// A limit is a documented range, with values at its bounds and values just beyond them.
type limit struct {
	text           string
	accept, reject []string
}

var absolutePath = limit{"absolute path", []string{"/a"}, []string{"a"}}

func integers(lo, hi int) limit {
	return limit{
		text:   fmt.Sprintf("%d to %d", lo, hi),
		accept: []string{strconv.Itoa(lo), strconv.Itoa(hi)},
		reject: []string{strconv.Itoa(lo - 1), strconv.Itoa(hi + 1)},
	}
}

// numbers is like integers, and also rejects values that are only 0.01 outside the range.
func numbers(lo, hi int) limit {
	return integers(lo, hi).rejects(fmt.Sprintf("%.2f", float64(lo)-0.01), fmt.Sprintf("%.2f", float64(hi)+0.01))
}

func durations(lo, hi string) limit {
	shift := func(s string, by time.Duration) string {
		d, err := block.ParseDuration(s)
		if err != nil {
			panic(err)
		}
		return (d + by).String()
	}

	// The bounds are also written in the notation of the rejected values, to show that only the range rejects those.
	return limit{
		text:   lo + " to " + hi,
		accept: []string{lo, hi, shift(lo, 0), shift(hi, 0)},
		reject: []string{shift(lo, -time.Second), shift(hi, time.Second)},
	}
}

func oneOf(values ...string) limit {
	return limit{"`" + strings.Join(values, "`, `") + "`", values, []string{"other"}}
}

// maxBytes limits the length of a string that starts with prefix.
func maxBytes(n int, prefix string) limit {
	longest := prefix + strings.Repeat("x", n-len(prefix))
	return limit{fmt.Sprintf("at most %d bytes", n), []string{longest}, []string{longest + "x"}}
}

// maxItems limits the length of a list. item is a format for the number of an item.
func maxItems(n int, item string) limit {
	return limit{fmt.Sprintf("at most %d items", n), []string{listOf(n, item)}, []string{listOf(n+1, item)}}
}

func listOf(n int, item string) string {
	list := make([]string, n)
	for i := range list {
		list[i] = fmt.Sprintf(item, i)
	}
	return "[" + strings.Join(list, ", ") + "]"
}

// widest limits the size of the IPv4 and IPv6 networks in a list.
func widest(bits4, bits6 int) limit {
	networks := func(less int) []string {
		return []string{fmt.Sprintf("[198.0.0.0/%d]", bits4-less), fmt.Sprintf(`["2001:db8::/%d"]`, bits6-less)}
	}
	return limit{fmt.Sprintf("no wider than /%d (IPv6: /%d)", bits4, bits6), networks(0), networks(1)}
}

// items applies l to the items of a list.
func items(l limit) limit { return l.each("[%s]") }

// each embeds the values of l in a list or mapping.
func (l limit) each(container string) limit {
	out := limit{text: "each " + l.text}
	for _, v := range l.accept {
		out.accept = append(out.accept, fmt.Sprintf(container, v))
	}
	for _, v := range l.reject {
		out.reject = append(out.reject, fmt.Sprintf(container, v))
	}
	return out
}

// and combines two limits that both apply.
func (l limit) and(o limit) limit {
	return limit{l.text + "; " + o.text, slices.Concat(l.accept, o.accept), slices.Concat(l.reject, o.reject)}
}

// rejects adds values that must be rejected.
func (l limit) rejects(values ...string) limit {
	return limit{l.text, l.accept, slices.Concat(l.reject, values)}
}

// suffix appends s to the description.
func (l limit) suffix(s string) limit { return limit{l.text + s, l.accept, l.reject} }

// omitted is the value of a key that is left out of the config.
const omitted = ""

// formatsDirVar, in a value, is replaced with a directory that contains a log format.
const formatsDirVar = "$FORMATS"

// read reads a config file in which the key has the given value, or is left out if the value is omitted.
func (d *keyDoc) read(t *testing.T, value string) (*Config, error) {
	t.Helper()
	dir := t.TempDir()
	if value == formatsDirVar {
		value = t.TempDir()
		for name, text := range format.Shipped() {
			writeTestFile(t, filepath.Join(value, name), text)
		}
	}

	// Build the innermost mapping, and wrap it in those of the parent keys: a[].b becomes {a: [{b: value}]}.
	path := strings.Split(d.key, ".")
	var pairs []string
	if d.with != "" {
		pairs = append(pairs, d.with)
	}
	if value != omitted {
		pairs = append(pairs, path[len(path)-1]+": "+value)
	}
	text := "{" + strings.Join(pairs, ", ") + "}"
	for _, parent := range slices.Backward(path[:len(path)-1]) {
		if name, isItem := strings.CutSuffix(parent, "[]"); isItem {
			parent = name
			text = "[" + text + "]"
		}
		text = "{" + parent + ": " + text + "}"
	}

	file := filepath.Join(dir, "mxshield.yaml")
	writeTestFile(t, file, text)
	return Read(file, explicitPath)
}

func (d *keyDoc) mustRead(t *testing.T, value string) *Config {
	t.Helper()
	cfg, err := d.read(t, value)
	if err != nil {
		t.Fatalf("Read with %s set to %.80q: %v", d.key, value, err)
	}
	if cluster := cfg.Cluster; cluster != nil { // package gossip fills in this default
		cluster.Bind = cmp.Or(cluster.Bind, fmt.Sprintf("0.0.0.0:%d", gossip.DefaultPort))
	}
	return cfg
}

func writeTestFile(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// keyTypes returns the type of every key that the parser accepts.
func keyTypes() map[string]string {
	types := map[string]string{}
	names := map[reflect.Kind]string{
		reflect.Bool: "boolean", reflect.Int: "integer", reflect.Float64: "number", reflect.String: "string",
		reflect.Slice: "list", reflect.Map: "mapping", reflect.Struct: "section",
	}

	var walk func(prefix string, s reflect.Type)
	walk = func(prefix string, s reflect.Type) {
		for f := range s.Fields() {
			key := prefix + f.Tag.Get("yaml")
			typ := f.Type
			if typ.Kind() == reflect.Pointer {
				typ = typ.Elem()
			}
			types[key] = names[typ.Kind()]

			if typ.Kind() == reflect.Slice {
				key += "[]"
				typ = typ.Elem()
			}
			if typ.Kind() == reflect.Struct {
				walk(key+".", typ)
			}
		}
	}

	walk("", reflect.TypeFor[rawConfig]())

	// The items of these lists have no struct, because they may also be strings.
	for list, keys := range map[string][]string{"dns.lists": dnsblKeys, "feeds": feedKeys} {
		for _, key := range keys {
			types[list+"[]."+key] = "string"
		}
	}
	return types
}

func TestEveryKeyIsDocumented(t *testing.T) {
	undocumented := keyTypes()
	for _, d := range keyDocs {
		typ, ok := undocumented[d.key]
		delete(undocumented, d.key)

		if !ok {
			t.Errorf("%s is documented twice or does not exist", d.key)
			continue
		}
		if d.meaning == "" {
			t.Errorf("%s has no meaning, want one", d.key)
		}
		if cmp.Or(d.typ, typ) == "" {
			t.Errorf("%s has no type, want one", d.key)
		}
		hasExample := d.example != ""
		if want := typ != "section"; hasExample != want {
			t.Errorf("%s of type %s has an example: %t, want %t", d.key, typ, hasExample, want)
		}
	}

	for _, key := range slices.Sorted(maps.Keys(undocumented)) {
		t.Errorf("%s is missing from keyDocs", key)
	}
}

func TestDocumentedDefaultsEqualOmittedKeys(t *testing.T) {
	for _, d := range keyDocs {
		if _, err := d.read(t, omitted); (err != nil) != d.needed {
			t.Errorf("Read without %s returned the error %v, want an error: %t", d.key, err, d.needed)
		}

		if d.def == "" {
			continue
		}
		what := fmt.Sprintf("%s set to its documented default %s", d.key, d.def)
		wantSameConfig(t, what, d.mustRead(t, d.def), d.mustRead(t, omitted))
	}
}

func TestDocumentedRangesAreEnforced(t *testing.T) {
	for _, d := range keyDocs {
		for _, v := range d.limit.accept {
			d.mustRead(t, v)
		}
		for _, v := range d.limit.reject {
			if _, err := d.read(t, v); err == nil {
				t.Errorf("%s: %.80s is accepted, but the documented range is %s", d.key, v, d.limit.text)
			}
		}
	}
}

// appliedBy reports whether a reload or a restart applies the change of the key from one value to another.
func (d *keyDoc) appliedBy(t *testing.T, from, to string) string {
	t.Helper()
	running := Default()
	if from != omitted || !d.needed {
		running = d.mustRead(t, from)
	}

	reload, restart := running.SplitChanges(d.mustRead(t, to))
	if (len(reload) > 0) == (len(restart) > 0) {
		t.Errorf("%s: %s: a reload applies %q and leaves %q; want exactly one of the two", d.key, to, reload, restart)
	}

	if len(reload) > 0 {
		return "reload"
	}
	return "restart"
}

// TestReferenceOfReloadedKeys generates the list of the keys that a reload applies.
func TestReferenceOfReloadedKeys(t *testing.T) {
	var restarted []string
	var exceptions string
	for _, d := range keyDocs {
		if d.example != "" && d.appliedBy(t, omitted, d.example) == "restart" {
			restarted = append(restarted, d.key)
		}
		if c := d.special; c.text != "" {
			exceptions += fmt.Sprintf("\nFor `%s`, a %s %s.", d.key, d.appliedBy(t, c.from, c.to), c.text)
		}
	}

	// A key stands for the keys that are nested in it.
	var reloaded []string
	for _, d := range keyDocs {
		needsRestart := slices.ContainsFunc(restarted, func(key string) bool { return isWithin(key, d.key) })
		isListed := slices.ContainsFunc(reloaded, func(key string) bool { return isWithin(d.key, key) })
		if !needsRestart && !isListed {
			reloaded = append(reloaded, d.key)
		}
	}

	list := "`" + strings.Join(reloaded, "`, `") + "`"
	text := "A reload applies these keys, and those nested in them: " + list + ".\nAll other keys need a restart."
	reference.Check(t, "config", "reload", text+exceptions)
}

// isWithin reports whether key is parent, or is nested in parent.
func isWithin(key, parent string) bool {
	return key == parent || strings.HasPrefix(key, parent+".") || strings.HasPrefix(key, parent+"[].")
}

// typeAndRange returns the type of a key together with its range. It omits a type that follows from the range.
func typeAndRange(typ, limits string) string {
	isPath := strings.HasPrefix(limits, absolutePath.text)
	isChoice := strings.HasPrefix(limits, "`")
	switch {
	case limits == "":
		return typ
	case isPath || isChoice:
		return limits
	}
	return typ + ", " + limits
}

func TestReferenceOfConfigKeys(t *testing.T) {
	types := keyTypes()
	var rows [][]string
	for _, d := range keyDocs {
		def := d.unset
		if d.def != "" {
			def = "`" + d.def + "`"
		}
		value := typeAndRange(cmp.Or(d.typ, types[d.key]), d.limit.text)
		rows = append(rows, []string{"`" + d.key + "`", value, def, d.meaning})
	}

	header := []string{"Key", "Value", "Default", "Meaning"}
	reference.Check(t, "config", "keys", reference.Table(header, rows))
}
