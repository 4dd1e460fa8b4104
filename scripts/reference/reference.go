// Package reference keeps the generated sections of the manual up to date. A test next to the code that defines
// commands, keys, rules, metrics, warnings or endpoints formats them as Markdown and passes the result to Check.
//
// A page marks a generated section with two comment lines:
//
//	<!-- begin generated: keys -->
//	<!-- end generated: keys -->
//
// The tests are named TestReference..., and `make references` runs them in update mode.
package reference

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// updateEnv names the environment variable that makes Check rewrite a stale section instead of failing.
const updateEnv = "MXSHIELD_UPDATE_REFERENCES"

// Check fails the test unless the named section of the manual page for topic contains exactly text.
func Check(t testing.TB, topic, section, text string) {
	t.Helper()
	update(t, topic+".md", func(page string) (string, error) { return replaceSection(page, section, text) })
}

// CheckFile fails the test unless the named file in the directory of the manual contains exactly text.
func CheckFile(t testing.TB, name, text string) {
	t.Helper()
	update(t, name, func(string) (string, error) { return text, nil })
}

// update compares a file of the manual with the text that regenerate makes from it. If they differ, it fails the test,
// or rewrites the file in update mode.
func update(t testing.TB, name string, regenerate func(current string) (string, error)) {
	t.Helper()
	root, err := moduleRoot()
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(root, "ctl", "manual", name)
	current, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	want, err := regenerate(string(current))
	if err != nil {
		t.Fatalf("regenerate %s: %v", path, err)
	}
	if want == string(current) {
		return
	}

	if os.Getenv(updateEnv) == "" {
		t.Errorf("%s is out of date; run `make references`", path)
		return
	}
	if err := os.WriteFile(path, []byte(want), 0o644); err != nil {
		t.Fatal(err)
	}
}

// replaceSection returns page with text between the markers of the named section.
func replaceSection(page, section, text string) (string, error) {
	begin := "<!-- begin generated: " + section + " -->\n"
	end := "<!-- end generated: " + section + " -->\n"
	before, rest, hasBegin := strings.Cut(page, begin)
	_, after, hasEnd := strings.Cut(rest, end)
	if !hasBegin || !hasEnd {
		return "", fmt.Errorf("no markers for the generated section %q", section)
	}
	return before + begin + "\n" + strings.Trim(text, "\n") + "\n\n" + end + after, nil
}

// moduleRoot returns the nearest directory above the working directory that contains go.mod.
func moduleRoot() (string, error) {
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}

	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return dir, nil
		}
	}
	return "", errors.New("go.mod not found")
}

// Table formats a Markdown table. It escapes pipes and joins the lines of a cell.
func Table(header []string, rows [][]string) string {
	var b strings.Builder
	escape := strings.NewReplacer("|", `\|`, "\n", " ")
	writeRow := func(cells []string) {
		for _, cell := range cells {
			b.WriteString("| " + escape.Replace(cell) + " ")
		}
		b.WriteString("|\n")
	}

	writeRow(header)
	b.WriteString(strings.Repeat("|---", len(header)) + "|\n")
	for _, row := range rows {
		writeRow(row)
	}
	return b.String()
}
