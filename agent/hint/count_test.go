package hint

import "testing"

func TestJoinFirstCountsOmittedNames(t *testing.T) {
	names := []string{"a", "b", "c", "d"}
	for n, want := range []string{"", "a", "a, b", "a, b and 1 more", "a, b and 2 more"} {
		if got := JoinFirst(names[:n], 2); got != want {
			t.Errorf("JoinFirst(%q, 2) = %q, want %q", names[:n], got, want)
		}
	}
}
