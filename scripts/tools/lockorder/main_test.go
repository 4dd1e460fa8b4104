package main

import (
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/tools/go/packages"
	"golang.org/x/tools/txtar"
)

// extractSamples returns the directory of a module with the sample packages.
func extractSamples(t *testing.T) string {
	t.Helper()
	archive, err := txtar.ParseFile("testdata/samples.txtar")
	if err != nil {
		t.Fatal(err)
	}
	files, err := txtar.FS(archive)
	if err != nil {
		t.Fatal(err)
	}

	dir := t.TempDir()
	if err := os.CopyFS(dir, files); err != nil {
		t.Fatal(err)
	}
	return dir
}

// wantedOrders returns the text of the comments "want:" in a sample.
func wantedOrders(sample *packages.Package) (orders []string) {
	for _, group := range sample.Syntax[0].Comments {
		for _, comment := range group.List {
			if order, ok := strings.CutPrefix(comment.Text, "// want: "); ok {
				orders = append(orders, order)
			}
		}
	}
	return orders
}

func TestSamples(t *testing.T) {
	samples, err := loadPackages(extractSamples(t), []string{"./..."})
	if err != nil {
		t.Fatal(err)
	}

	for _, sample := range samples {
		t.Run(filepath.Base(sample.PkgPath), func(t *testing.T) {
			steps := findSteps(newProgram([]*packages.Package{sample}))
			var got []string
			for _, d := range findDeadlocks(steps, "") {
				got = append(got, d.orders()...)
			}

			want := wantedOrders(sample)
			slices.Sort(got)
			slices.Sort(want)
			if !slices.Equal(got, want) {
				t.Errorf("the deadlocks have the steps %q, want %q", got, want)
			}
		})
	}
}

func TestReportShowsCallsInImportedPackage(t *testing.T) {
	var report strings.Builder
	if err := run(&report, extractSamples(t), "", []string{"./importer"}); err == nil {
		t.Error("run succeeded, want an error")
	}

	const want = `possible deadlock:
  p.mu is taken while p.mu is held:
    Run (p.go:6)
    DeferInLoop (p.go:10)

`
	if report.String() != want {
		t.Errorf("the report is:\n%s\nwant:\n%s", &report, want)
	}
}

func TestNestedLockIsNotReported(t *testing.T) {
	dir := extractSamples(t)
	if err := run(io.Discard, dir, "p.mu", []string{"./recursion"}); err != nil {
		t.Errorf("run with the nested lock: %v", err)
	}
	if err := run(io.Discard, dir, "p.T.a", []string{"./inverted"}); err == nil {
		t.Error("run succeeded although the nested lock is taken in two orders, want an error")
	}
}

func TestMissingPackageIsAnError(t *testing.T) {
	if err := run(io.Discard, extractSamples(t), "", []string{"./missing"}); err == nil {
		t.Error("run succeeded, want an error")
	}
}
