package health

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/reference"
)

// readAgentSource returns the concatenated source of the packages that raise warnings, without their tests.
func readAgentSource(t *testing.T) string {
	t.Helper()
	var source strings.Builder
	for _, dir := range []string{"../../../agent", "../../../gossip"} {
		err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
				return err
			}
			text, err := os.ReadFile(path)
			source.Write(text)
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return source.String()
}

// raisedWarningRE matches the code that raises a warning, and captures the constant start of its key.
var raisedWarningRE = regexp.MustCompile(`[wW]arnings(?:\.(?:Warn|WarnAll|Set|Check)\(|\[(?:fmt\.Sprintf\()?)"([^"%]+)`)

func TestCatalogMatchesWarningsInSource(t *testing.T) {
	source := readAgentSource(t)
	var documented []string
	for _, group := range warningCatalog {
		for _, w := range group.warnings {
			documented = append(documented, strings.Split(w.keys, "|")...)
			if !strings.Contains(source, w.excerpt) {
				t.Errorf("no warning contains %q; update the catalog", w.excerpt)
			}
		}
	}
	raised := raisedWarningRE.FindAllStringSubmatch(source, -1)
	if len(raised) < len(warningCatalog) {
		t.Fatalf("found only %d warnings in the source", len(raised))
	}
	for _, m := range raised {
		key := m[1] // ends with a space if the code appends a variable part
		if !slices.ContainsFunc(documented, func(d string) bool {
			return d == key || strings.HasSuffix(key, " ") && strings.HasPrefix(d+" ", key)
		}) {
			t.Errorf("the warning with the key %q is not in the catalog", key)
		}
	}
}

func TestReferenceListsWarnings(t *testing.T) {
	var text strings.Builder
	for _, group := range warningCatalog {
		var rows [][]string
		for _, w := range group.warnings {
			rows = append(rows, []string{w.excerpt, w.meaning, w.remedy})
		}
		text.WriteString("## " + group.heading + "\n\n")
		text.WriteString(reference.Table([]string{"The warning contains", "Meaning", "Remedy"}, rows) + "\n")
	}
	reference.Check(t, "warnings", "warnings", text.String())
}
