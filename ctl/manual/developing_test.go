package manual

import (
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const top = "../.."

// TestDevelopingNamesFiles: each file and folder that the page names exists, so that the page leads somewhere after a rename.
func TestDevelopingNamesFiles(t *testing.T) {
	page, err := files.ReadFile("developing.md")
	if err != nil {
		t.Fatal(err)
	}
	n := 0
	for _, m := range regexp.MustCompile("`([a-z0-9_]+/[a-z0-9_/]*(?:\\.go)?)`").FindAllStringSubmatch(string(page), -1) {
		n++
		found := false
		for _, above := range []string{"", "agent", "agent/internal", "ctl/internal"} { // the page's tree shows what is where
			_, err := os.Stat(filepath.Join(top, above, m[1]))
			found = found || err == nil
		}
		if !found {
			t.Errorf("developing.md names %s, which does not exist", m[1])
		}
	}
	if n < 30 {
		t.Errorf("only %d files", n)
	}
}

// TestDevelopingNamesPackages: a reader finds out from the page what each package is for.
func TestDevelopingNamesPackages(t *testing.T) {
	page, err := files.ReadFile("developing.md")
	if err != nil {
		t.Fatal(err)
	}
	tree, _, _ := strings.Cut(string(page), "Data flows one way")
	named := map[string]bool{}
	for _, word := range regexp.MustCompile(`[a-z0-9-]+`).FindAllString(tree, -1) {
		named[word] = true
	}
	packages := map[string]bool{}
	err = filepath.WalkDir(top, func(path string, e fs.DirEntry, err error) error {
		if err == nil && strings.HasSuffix(path, ".go") {
			packages[filepath.Dir(path)] = true
		}
		return err
	})
	if err != nil || len(packages) < 30 {
		t.Errorf("%d packages, %v", len(packages), err)
	}
	for dir := range packages {
		if !named[filepath.Base(dir)] && !strings.HasSuffix(dir, "test") { // those are for the tests of the package around them
			t.Errorf("developing.md does not say what %s is for", dir)
		}
	}
}

// TestDaemonListsFiles: the package where all others come together has a list of its files.
func TestDaemonListsFiles(t *testing.T) {
	dir := filepath.Join(top, "agent/internal/daemon")
	f, err := parser.ParseFile(token.NewFileSet(), filepath.Join(dir, "main.go"), nil, parser.PackageClauseOnly|parser.ParseComments)
	if err != nil {
		t.Fatal(err)
	}
	listed := regexp.MustCompile(`[a-z0-9_*]+\.go`).FindAllString(f.Doc.Text(), -1)
	paths, err := filepath.Glob(filepath.Join(dir, "*.go"))
	if err != nil || len(paths) < 8 {
		t.Fatalf("%d files, %v", len(paths), err)
	}
	for _, p := range paths {
		name := filepath.Base(p)
		if name == "main.go" || strings.HasSuffix(name, "_test.go") {
			continue
		}
		if !slices.ContainsFunc(listed, func(l string) bool { ok, _ := filepath.Match(l, name); return ok }) {
			t.Errorf("the list of files in main.go lacks %s", name)
		}
	}
}

// TestPackageCommentsNameFiles: each file that a package comment names without a folder is in that package.
func TestPackageCommentsNameFiles(t *testing.T) {
	name, n := regexp.MustCompile(`(?:^|[\s(])([a-z0-9_]+\.(?:go|c|h))\b`), 0
	err := filepath.WalkDir(top, func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() || !strings.HasSuffix(path, ".go") {
			return err
		}
		f, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.PackageClauseOnly|parser.ParseComments)
		if err != nil {
			return err
		}
		for _, m := range name.FindAllStringSubmatch(f.Doc.Text(), -1) {
			n++
			if _, err := os.Stat(filepath.Join(filepath.Dir(path), m[1])); err != nil {
				t.Errorf("%s names %s, which does not exist", path, m[1])
			}
		}
		return nil
	})
	if err != nil || n < 50 {
		t.Errorf("%d files, %v", n, err)
	}
}
