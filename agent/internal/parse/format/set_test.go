package format

import "testing"

func TestSetSelectsPatterns(t *testing.T) {
	s := NewSet([]*Format{
		mustRead(t, "a", "read /var/log/a/*.log\nauth_failure {time} no {ip}\nauth_failure gw: no {ip}"),
		mustRead(t, "b", "read /var/log/b.log\nauth_failure {time} no {ip}"),
	})
	for path, want := range map[string]int{"/var/log/a/1.log": 1, "/var/log/b.log": 1, "/var/log/c.log": 0, "": 2} {
		if got := len(s.ForLog(path)); got != want {
			t.Errorf("OfLog(%q) has %d patterns, want %d", path, got, want)
		}
	}
	for tag, want := range map[string]int{"gw": 1, "other": 0, "": 0} {
		if got := len(s.ForTag([]byte(tag))); got != want {
			t.Errorf("OfProgram(%q) has %d patterns, want %d", tag, got, want)
		}
	}
	s = nil
	if s.ForLog("") != nil || s.ForTag([]byte("gw")) != nil {
		t.Error("a nil Set has patterns")
	}
}

// TestFirstMatchingPatternWins also checks that a prefix-only match reports just the format name.
func TestFirstMatchingPatternWins(t *testing.T) {
	lines := Patterns(mustRead(t, "x", "unknown_recipient gw: rejected {ip}: unknown\nauth_failure gw: rejected {ip}: {text}").patterns)
	for _, c := range []struct {
		line, format string
		kind         uint8
	}{
		{"rejected 192.0.2.1: unknown", "x", unknownRecipient},
		{"rejected 192.0.2.1: password", "x", authFailure},
		{"rejected 192.0.2.1 in a new format", "x", 0},
		{"accepted 192.0.2.1", "", 0},
	} {
		var f Match
		ok := lines.Match([]byte(c.line), &f)
		if ok != (c.kind != 0) || f.Kind != c.kind || f.Format != c.format || !ok && f.IP != nil {
			t.Errorf("%q: got %v, %+v", c.line, ok, f)
		}
	}
}
