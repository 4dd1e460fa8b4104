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

const repoRoot = "../.."

// TestDeveloperGuidePathsExist checks that every file and directory named in development.md exists, which catches stale
// paths after a rename.
func TestDeveloperGuidePathsExist(t *testing.T) {
	page, err := files.ReadFile("development.md")
	if err != nil {
		t.Fatal(err)
	}
	n := 0
	for _, m := range regexp.MustCompile("`([a-z0-9_]+/[a-z0-9_/]*(?:\\.go)?)`").FindAllStringSubmatch(string(page), -1) {
		n++
		found := false
		// Paths on the page may be relative to any of these directories.
		for _, above := range []string{"", "agent", "agent/internal", "ctl/internal"} {
			_, err := os.Stat(filepath.Join(repoRoot, above, m[1]))
			found = found || err == nil
		}
		if !found {
			t.Errorf("development.md names %s, which does not exist", m[1])
		}
	}
	if n < 30 {
		t.Errorf("found only %d paths", n)
	}
}

func TestDeveloperGuideDescribesEveryPackage(t *testing.T) {
	page, err := files.ReadFile("development.md")
	if err != nil {
		t.Fatal(err)
	}
	tree, _, _ := strings.Cut(string(page), "Data flows one way")
	named := map[string]bool{}
	for _, word := range regexp.MustCompile(`[a-z0-9-]+`).FindAllString(tree, -1) {
		named[word] = true
	}
	packages := map[string]bool{}
	err = filepath.WalkDir(repoRoot, func(path string, e fs.DirEntry, err error) error {
		if err == nil && strings.HasSuffix(path, ".go") {
			packages[filepath.Dir(path)] = true
		}
		return err
	})
	if err != nil || len(packages) < 30 {
		t.Errorf("%d packages, %v", len(packages), err)
	}
	for dir := range packages {
		// Packages named *test are test helpers of their parent package and need no description.
		if !named[filepath.Base(dir)] && !strings.HasSuffix(dir, "test") {
			t.Errorf("development.md does not describe %s", dir)
		}
	}
}

// TestDaemonPackageCommentListsAllFiles checks the file list of package daemon, which wires all other packages
// together.
func TestDaemonPackageCommentListsAllFiles(t *testing.T) {
	dir := filepath.Join(repoRoot, "agent/internal/daemon")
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
			t.Errorf("the file list in main.go is missing %s", name)
		}
	}
}

// TestFilesNamedInPackageCommentsExist checks that every bare file name in a package comment refers to a file of that
// package.
func TestFilesNamedInPackageCommentsExist(t *testing.T) {
	name := regexp.MustCompile(`(?:^|[\s(])([a-z0-9_]+\.(?:go|c|h))\b`)
	n := 0
	err := filepath.WalkDir(repoRoot, func(path string, e fs.DirEntry, err error) error {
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
