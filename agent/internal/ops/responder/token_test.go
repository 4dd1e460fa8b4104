package responder

import (
	"net/netip"
	"strings"
	"testing"
	"time"
)

func TestTokenRoundTripsAndRejectsForgery(t *testing.T) {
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
		token := MakeToken(ours, netip.MustParsePrefix(x.source), x.until)
		got, ok := ParseToken([][]byte{next, ours}, token)
		if !ok || got != (Token{netip.MustParsePrefix(x.source), x.until}) || len(token) != x.length {
			t.Errorf("%s: %q decodes to %+v, %v", x.source, token, got, ok)
		}
		if got, ok := ParseToken([][]byte{other}, token); ok {
			t.Errorf("the token is valid under another key: %+v", got)
		}
		for i := range token {
			forged := token[:i] + string(token[i]^1) + token[i+1:]
			if got, ok := ParseToken([][]byte{ours}, forged); ok {
				t.Errorf("forged token %q decodes to %+v", forged, got)
			}
			if _, ok := ParseToken([][]byte{ours}, token[:i]); ok {
				t.Errorf("truncated token %q is accepted", token[:i])
			}
		}
	}
	for _, token := range []string{"", "index.html", strings.Repeat("A", 24), strings.Repeat("A", 1e6), "\x00"} {
		if _, ok := ParseToken([][]byte{ours}, token); ok {
			t.Errorf("invalid token %.30q is accepted", token)
		}
	}
}
