package responder

import (
	"net/netip"
	"strings"
	"testing"
	"time"
)

// TestToken: a word says what was put into it, and nobody can make or change one without the key.
func TestToken(t *testing.T) {
	ours, next, other := []byte("our key"), []byte("our next key"), []byte("the key of another site")
	until := time.Date(2026, 12, 26, 9, 0, 0, 0, time.UTC)
	for _, x := range []struct {
		source string
		until  time.Time
		length int
	}{
		{"198.51.100.7/32", until, 24},
		{"2001:db8:1:2::/64", until, 30},
		{"2001:db8:1:2::25/128", until, 40},
		{"198.51.100.7/32", time.Time{}, 24},
	} {
		word := MakeToken(ours, netip.MustParsePrefix(x.source), x.until)
		got, ok := ParseToken([][]byte{next, ours}, word)
		if !ok || got != (Token{netip.MustParsePrefix(x.source), x.until}) || len(word) != x.length {
			t.Errorf("%s: %q says %+v, %v", x.source, word, got, ok)
		}
		if got, ok := ParseToken([][]byte{other}, word); ok {
			t.Errorf("another site takes it: %+v", got)
		}
		for i := range word {
			forged := word[:i] + string(word[i]^1) + word[i+1:]
			if got, ok := ParseToken([][]byte{ours}, forged); ok {
				t.Errorf("%q is no word of ours, and says %+v", forged, got)
			}
			if _, ok := ParseToken([][]byte{ours}, word[:i]); ok {
				t.Errorf("%q is cut off, and counts", word[:i])
			}
		}
	}
	for _, word := range []string{"", "index.html", strings.Repeat("A", 24), strings.Repeat("A", 1e6), "\x00"} {
		if _, ok := ParseToken([][]byte{ours}, word); ok {
			t.Errorf("%.30q counts", word)
		}
	}
}
