package manual

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// These tests take the supported programs and logs from the agent's sources, which this package may not import. Names
// that only comments mention, such as those of distributions, are in testdata/searches.txt. Each test requires a
// minimum number of names, so that it fails if its pattern no longer finds them.

// findInLogSources returns the first group of each match of pattern in the packages that find and read logs.
func findInLogSources(t *testing.T, pattern string) (found []string) {
	t.Helper()
	re := regexp.MustCompile(pattern)

	for _, path := range listGoFiles(t, filepath.Join(repoRoot, "agent/logs")) {
		isTestCode := strings.HasSuffix(path, "_test.go") || strings.HasSuffix(filepath.Dir(path), "test")
		if isTestCode {
			continue
		}

		source, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range re.FindAllStringSubmatch(string(source), -1) {
			found = append(found, m[1])
		}
	}
	return found
}

// listShippedFormats returns the names of the log formats that the agent includes.
func listShippedFormats(t *testing.T) []string {
	t.Helper()
	dir := os.DirFS(filepath.Join(repoRoot, "agent/parse/format/shipped"))
	names, err := fs.Glob(dir, "*")
	if err != nil {
		t.Fatal(err)
	}
	return names
}

// listParsers returns the programs that have a built-in parser, according to the generated table of config keys.
func listParsers(pages []Page) []string {
	config, _ := Lookup(pages, "config")
	_, row, _ := strings.Cut(config.Text, "| `logs[].mta` |")
	row, _, _ = strings.Cut(row, "\n")

	var names []string
	for _, m := range regexp.MustCompile("`([a-z0-9]+)`").FindAllStringSubmatch(row, -1) {
		if name := m[1]; name != "auto" && name != "format" {
			names = append(names, name)
		}
	}
	return names
}

// TestFindLeadsToSetupOfEverySupportedProgram checks that platforms.md has each program, and that a search for the
// program leads to a page that says how to use it.
func TestFindLeadsToSetupOfEverySupportedProgram(t *testing.T) {
	pages := loadPages(t)
	manual := newCorpus(pages)
	platforms, _ := Lookup(pages, "platforms")
	setupTopics := []string{"platforms", "postfix", "logs", "abuse"}

	programsByKind := map[string][]string{
		"discovered servers": findInLogSources(t, `\b[Nn]ame: +"([A-Z]\w+)"`),
		"built-in parsers":   listParsers(pages),
		"shipped formats":    listShippedFormats(t),
	}
	for kind, programs := range programsByKind {
		if len(programs) < 7 {
			t.Errorf("found the %s %q, want at least 7", kind, programs)
		}

		for _, program := range programs {
			if !strings.Contains(strings.ToLower(platforms.Text), strings.ToLower(program)) {
				t.Errorf("platforms.md lacks %s, which is one of the %s", program, kind)
			}

			got := firstTopics(manual, program, 1)
			if len(got) == 0 || !slices.Contains(setupTopics, got[0]) {
				t.Errorf("find(%q): the first result is %q, want one of %q", program, got, setupTopics)
			}
		}
	}
}

func TestFindLeadsToEveryDiscoveredLog(t *testing.T) {
	pages := loadPages(t)
	manual := newCorpus(pages)
	platforms, _ := Lookup(pages, "platforms")

	paths := findInLogSources(t, `"(/var/(?:log|spool)/[^"]+)"`)
	if len(paths) < 20 {
		t.Errorf("found the log paths %q in the sources, want at least 20", paths)
	}

	for _, path := range paths {
		if !strings.Contains(platforms.Text, "`"+path+"`") {
			t.Errorf("platforms.md lacks %s, which the agent discovers", path)
		}
		if got := firstTopics(manual, path, 3); !slices.Contains(got, "platforms") {
			t.Errorf("find(%q): the first results are %q, want platforms among them", path, got)
		}
	}
}
