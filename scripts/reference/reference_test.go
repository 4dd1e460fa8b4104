package reference

import (
	"testing"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestReplaceSectionKeepsSurroundingText(t *testing.T) {
	const begin, end = "<!-- begin generated: keys -->\n", "<!-- end generated: keys -->\n"
	page := "intro\n" + begin + "old\n" + end + "notes\n"

	got, err := replaceSection(page, "keys", "new\n")
	if err != nil {
		t.Fatalf("replaceSection(%q): %v", page, err)
	}
	if want := "intro\n" + begin + "\nnew\n\n" + end + "notes\n"; got != want {
		t.Errorf("replaceSection(%q) = %q, want %q", page, got, want)
	}

	for _, page := range []string{"", begin, end, end + begin} {
		if _, err := replaceSection(page, "keys", "new"); err == nil {
			t.Errorf("replaceSection(%q) succeeded, want an error for the missing markers", page)
		}
	}
}

func TestTableEscapesCells(t *testing.T) {
	got := Table([]string{"Key", "Values"}, [][]string{{"a", "x|y\nz"}})
	if want := "| Key | Values |\n|---|---|\n| a | x\\|y z |\n"; got != want {
		t.Errorf("Table = %q, want %q", got, want)
	}
}
