package format

import "testing"

func TestSetSelectsPatterns(t *testing.T) {
	s := NewSet([]*Format{
		mustRead(t, "a", "read /var/log/a/*.log\nauth_failure {time} no {ip}\nauth_failure gw: no {ip}"),
		mustRead(t, "b", "read /var/log/b.log\nauth_failure {time} no {ip}"),
	})

	wantByPath := map[string]int{
		"/var/log/a/1.log": 1,
		"/var/log/b.log":   1,
		"/var/log/c.log":   0,
		"":                 2, // a log without a path gets the {time} patterns of all formats
	}
	for path, want := range wantByPath {
		if got := len(s.ForLog(path)); got != want {
			t.Errorf("ForLog(%q) has %d patterns, want %d", path, got, want)
		}
	}

	for tag, want := range map[string]int{"gw": 1, "other": 0, "": 0} {
		if got := len(s.ForTag([]byte(tag))); got != want {
			t.Errorf("ForTag(%q) has %d patterns, want %d", tag, got, want)
		}
	}
}

func TestNilSetHasNoPatterns(t *testing.T) {
	var s *Set
	if got := s.ForLog(""); got != nil {
		t.Errorf("ForLog of a nil Set = %v, want nil", got)
	}
	if got := s.ForTag([]byte("gw")); got != nil {
		t.Errorf("ForTag of a nil Set = %v, want nil", got)
	}
}

// TestFirstMatchingPatternWins also checks that a prefix-only match reports just the format name.
func TestFirstMatchingPatternWins(t *testing.T) {
	const text = `unknown_recipient gw: rejected {ip}: unknown
auth_failure gw: rejected {ip}: {text}`
	patterns := Patterns(mustRead(t, "x", text).patterns)

	for _, tt := range []struct {
		line, format string
		kind         uint8
	}{
		{"rejected 192.0.2.1: unknown", "x", unknownRecipient},
		{"rejected 192.0.2.1: password", "x", authFailure},
		{"rejected 192.0.2.1 in a new format", "x", 0},
		{"accepted 192.0.2.1", "", 0},
	} {
		var m Match
		ok := patterns.Match([]byte(tt.line), &m)
		if want := tt.kind != 0; ok != want {
			t.Errorf("Match(%q) = %t, want %t", tt.line, ok, want)
		}
		if m.Kind != tt.kind || m.Format != tt.format {
			t.Errorf("Match(%q) has kind %d and format %q, want %d and %q",
				tt.line, m.Kind, m.Format, tt.kind, tt.format)
		}
		if !ok && m.IP != nil {
			t.Errorf("Match(%q) failed but has the address %q, want none", tt.line, m.IP)
		}
	}
}
