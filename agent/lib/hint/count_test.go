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

func TestJoinWithAnd(t *testing.T) {
	names := []string{"a", "b", "c"}
	for n, want := range []string{"", "a", "a and b", "a, b and c"} {
		if got := JoinWithAnd(names[:n]); got != want {
			t.Errorf("JoinWithAnd(%q) = %q, want %q", names[:n], got, want)
		}
	}
}
