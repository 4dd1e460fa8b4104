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

// These tests search the documentation and the sources with patterns. Each requires a minimum number of matches, so
// that it fails if its pattern no longer finds anything.

const repoRoot = "../.."

func readDeveloperGuide(t *testing.T) string {
	t.Helper()
	page, err := files.ReadFile("development.md")
	if err != nil {
		t.Fatal(err)
	}
	return string(page)
}

// listGoFiles returns the paths of the Go files below dir.
func listGoFiles(t *testing.T, dir string) (paths []string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() && strings.HasSuffix(path, ".go") {
			paths = append(paths, path)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return paths
}

// readPackageComment returns the package comment in a Go file, or "" if the file has none.
func readPackageComment(t *testing.T, path string) string {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.PackageClauseOnly|parser.ParseComments)
	if err != nil {
		t.Fatal(err)
	}
	return file.Doc.Text()
}

func fileExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// TestDeveloperGuidePathsExist checks that every file and directory named in development.md exists, which catches stale
// paths after a rename.
func TestDeveloperGuidePathsExist(t *testing.T) {
	pathRE := regexp.MustCompile("`([a-z0-9_]+/[a-z0-9_/]*(?:\\.go)?)`")
	matches := pathRE.FindAllStringSubmatch(readDeveloperGuide(t), -1)
	if len(matches) < 30 {
		t.Errorf("found %d paths in development.md, want at least 30", len(matches))
	}

	// Paths on the page may be relative to any of these directories.
	parents := []string{"", "agent", "agent/internal", "ctl/internal"}
	for _, m := range matches {
		path := m[1]
		existsIn := func(parent string) bool { return fileExists(filepath.Join(repoRoot, parent, path)) }
		if !slices.ContainsFunc(parents, existsIn) {
			t.Errorf("development.md names %s, which does not exist", path)
		}
	}
}

func TestDeveloperGuideDescribesEveryPackage(t *testing.T) {
	_, sourceTree, _ := strings.Cut(readDeveloperGuide(t), "\n## Source tree\n")
	sourceTree, _, _ = strings.Cut(sourceTree, "\n## ")
	named := regexp.MustCompile(`[a-z0-9-]+`).FindAllString(sourceTree, -1)

	packages := map[string]bool{}
	for _, path := range listGoFiles(t, repoRoot) {
		packages[filepath.Dir(path)] = true
	}
	if len(packages) < 30 {
		t.Errorf("found %d packages in the repository, want at least 30", len(packages))
	}

	for dir := range packages {
		// Packages named *test are test helpers of their parent package and need no description.
		if !slices.Contains(named, filepath.Base(dir)) && !strings.HasSuffix(dir, "test") {
			t.Errorf("development.md does not describe %s", dir)
		}
	}
}

// TestDaemonPackageCommentListsAllFiles checks the file list of package daemon, which wires all other packages
// together.
func TestDaemonPackageCommentListsAllFiles(t *testing.T) {
	dir := filepath.Join(repoRoot, "agent/internal/daemon")
	comment := readPackageComment(t, filepath.Join(dir, "main.go"))
	patterns := regexp.MustCompile(`[a-z0-9_*]+\.go`).FindAllString(comment, -1)

	names, err := fs.Glob(os.DirFS(dir), "*.go")
	if err != nil {
		t.Fatal(err)
	}
	if len(names) < 8 {
		t.Fatalf("found %d Go files in %s, want at least 8", len(names), dir)
	}

	for _, name := range names {
		if name == "main.go" || strings.HasSuffix(name, "_test.go") {
			continue
		}
		isListed := slices.ContainsFunc(patterns, func(pattern string) bool {
			matches, _ := filepath.Match(pattern, name)
			return matches
		})
		if !isListed {
			t.Errorf("the file list in main.go is missing %s", name)
		}
	}
}

// TestFilesNamedInPackageCommentsExist checks that every bare file name in a package comment refers to a file of that
// package.
func TestFilesNamedInPackageCommentsExist(t *testing.T) {
	fileNameRE := regexp.MustCompile(`(?:^|[\s(])([a-z0-9_]+\.(?:go|c|h))\b`)

	checked := 0
	for _, path := range listGoFiles(t, repoRoot) {
		for _, m := range fileNameRE.FindAllStringSubmatch(readPackageComment(t, path), -1) {
			checked++
			if !fileExists(filepath.Join(filepath.Dir(path), m[1])) {
				t.Errorf("%s names %s, which does not exist", path, m[1])
			}
		}
	}

	if checked < 50 {
		t.Errorf("found %d file names in package comments, want at least 50", checked)
	}
}
