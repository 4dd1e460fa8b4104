package reference

import "testing"

func TestReplaceSectionKeepsSurroundingText(t *testing.T) {
	const begin, end = "<!-- begin generated: keys -->\n", "<!-- end generated: keys -->\n"
	got, err := replaceSection("intro\n"+begin+"old\n"+end+"notes\n", "keys", "new\n")
	if want := "intro\n" + begin + "\nnew\n\n" + end + "notes\n"; err != nil || got != want {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
	for _, page := range []string{"", begin, end, end + begin} {
		if _, err := replaceSection(page, "keys", "new"); err == nil {
			t.Errorf("%q: no error for missing markers", page)
		}
	}
}

func TestTableEscapesCells(t *testing.T) {
	got := Table([]string{"Key", "Values"}, [][]string{{"a", "x|y\nz"}})
	if want := "| Key | Values |\n|---|---|\n| a | x\\|y z |\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
