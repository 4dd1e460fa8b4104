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

// readDeveloperGuide returns the text of development.md and of the guidelines for contributors.
func readDeveloperGuide(t *testing.T) string {
	t.Helper()
	return readRepoFile(t, "ctl/manual/development.md") + readRepoFile(t, ".github/CONTRIBUTING.md")
}

func readRepoFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(repoRoot, path))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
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

// TestDeveloperGuidePathsExist checks that every file and directory named in the guide exists, which catches stale
// paths after a rename.
func TestDeveloperGuidePathsExist(t *testing.T) {
	pathRE := regexp.MustCompile("`([\\w.-]+(?:/[\\w./-]*|\\.(?:go|md|txt|yaml)))`")
	matches := pathRE.FindAllStringSubmatch(readDeveloperGuide(t), -1)
	if len(matches) < 30 {
		t.Errorf("found %d paths in the guide, want at least 30", len(matches))
	}

	for _, m := range matches {
		if path := m[1]; !fileExists(filepath.Join(repoRoot, path)) {
			t.Errorf("the guide names %s, want an existing path from the repository root", path)
		}
	}
}

// TestDeveloperGuideNamesFileOfIdentifier checks phrases such as "`checkAll` in `validate.go`", which become wrong when
// code moves to another file.
func TestDeveloperGuideNamesFileOfIdentifier(t *testing.T) {
	phraseRE := regexp.MustCompile("(\\w+)` in `([\\w/]+\\.go)`")
	matches := phraseRE.FindAllStringSubmatch(readDeveloperGuide(t), -1)
	if len(matches) < 5 {
		t.Errorf("found %d identifiers with a file in the guide, want at least 5", len(matches))
	}

	for _, m := range matches {
		name, path := m[1], m[2]
		declarationRE := regexp.MustCompile(`(?m)^(type|func|func \(.*?\)) ` + name + `\b`)
		if !declarationRE.MatchString(readRepoFile(t, path)) {
			t.Errorf("the guide says that %s declares %s, but it does not", path, name)
		}
	}
}

// A terminal shows only the text of a link to a source file, so that text must be the whole path.
func TestTourLinksShowTheirPaths(t *testing.T) {
	stepRE := regexp.MustCompile(`(?m)^\| \d+ \| (\S+) \|`)
	page := Page{Text: readDeveloperGuide(t)}
	steps := stepRE.FindAllStringSubmatch(page.Text, -1)
	if len(steps) < 10 {
		t.Errorf("found %d steps in the tour, want at least 10", len(steps))
	}

	rendered := page.Terminal(80)
	for _, step := range steps {
		link := step[1]
		path := strings.Trim(linkRE.ReplaceAllString(link, "$1"), "`")
		if want := "[`" + path + "`](" + repoRoot + "/" + path + ")"; link != want {
			t.Errorf("the tour has %s, want %s", link, want)
		}
		if !strings.Contains(rendered, sgrBold+path+sgrReset) {
			t.Errorf("the rendered tour lacks the path %s", path)
		}
	}
}

func TestDirectoryReadmesAreShortAndTheirLinksResolve(t *testing.T) {
	for _, dir := range []string{"agent", "bpf", "ctl", "gossip", "scripts"} {
		t.Run(dir, func(t *testing.T) {
			readme := readRepoFile(t, dir+"/README.md")
			if lines := strings.Count(readme, "\n"); lines > 30 {
				t.Errorf("the README has %d lines, want at most 30", lines)
			}

			links := linkRE.FindAllStringSubmatch(readme, -1)
			if len(links) < 3 {
				t.Errorf("found %d links, want at least 3", len(links))
			}
			for _, link := range links {
				checkLinkTarget(t, filepath.Join(dir, link[2]))
			}
		})
	}
}

// checkLinkTarget checks a path from the repository root, and the heading that its optional fragment names.
func checkLinkTarget(t *testing.T, target string) {
	t.Helper()
	path, fragment, hasFragment := strings.Cut(target, "#")
	if !fileExists(filepath.Join(repoRoot, path)) {
		t.Errorf("a link leads to %s, which does not exist", path)
		return
	}

	heading := "# " + strings.ReplaceAll(fragment, "-", " ") + "\n"
	if hasFragment && !strings.Contains(strings.ToLower(readRepoFile(t, path)), heading) {
		t.Errorf("a link leads to %s, but that file has no such heading", target)
	}
}

// TestEveryPackageIsDescribed checks that each package of agent has a package comment, and that any other package is in
// the README of its top-level directory.
func TestEveryPackageIsDescribed(t *testing.T) {
	nameRE := regexp.MustCompile(`[a-z0-9-]+`)

	hasComment := map[string]bool{}
	for _, path := range listGoFiles(t, repoRoot) {
		dir := strings.TrimPrefix(filepath.Dir(path), repoRoot+"/")
		hasComment[dir] = hasComment[dir] || readPackageComment(t, path) != ""
	}
	if len(hasComment) < 30 {
		t.Errorf("found %d packages in the repository, want at least 30", len(hasComment))
	}

	for dir := range hasComment {
		// These packages only help or hold the tests of their parent package, and need no description.
		if strings.HasSuffix(dir, "test") || strings.HasSuffix(dir, "/integration") {
			continue
		}

		top, _, _ := strings.Cut(dir, "/")
		if top == "agent" {
			if !hasComment[dir] {
				t.Errorf("%s has no package comment", dir)
			}
			continue
		}

		named := nameRE.FindAllString(readRepoFile(t, top+"/README.md"), -1)
		if !slices.Contains(named, filepath.Base(dir)) {
			t.Errorf("%s/README.md does not describe %s", top, dir)
		}
	}
}

// TestDaemonPackageCommentListsAllFiles checks the file list of package daemon, which wires all other packages
// together.
func TestDaemonPackageCommentListsAllFiles(t *testing.T) {
	dir := filepath.Join(repoRoot, "agent/daemon")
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
