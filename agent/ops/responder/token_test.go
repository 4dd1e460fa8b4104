package responder

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

func TestTokenRoundTripsAndRejectsForgery(t *testing.T) {
	ours := []byte("our key")
	next := []byte("our next key")
	other := []byte("the key of another site")
	until := time.Date(2026, 12, 26, 9, 0, 0, 0, time.UTC)

	for _, tt := range []struct {
		source string
		until  time.Time
		length int // of the address, 4 bytes of expiry and 10 of signature, in base64
	}{
		{"198.51.100.7/32", until, 24},
		{"2001:db8:1:2::/64", until, 30},
		{"2001:db8:1:2::25/128", until, 40},
		{"198.51.100.7/32", time.Time{}, 24},
	} {
		want := Token{Source: netip.MustParsePrefix(tt.source), Until: tt.until}
		token := MakeToken(ours, want)
		if len(token) != tt.length {
			t.Errorf("the token for %s has %d characters, want %d", tt.source, len(token), tt.length)
		}

		// Any of the site's keys may have signed it.
		if got, ok := ParseToken([][]byte{next, ours}, token); !ok || got != want {
			t.Errorf("ParseToken(%q) = %+v, %t, want %+v, true", token, got, ok, want)
		}

		if got, ok := ParseToken([][]byte{other}, token); ok {
			t.Errorf("the token is valid under another key: %+v", got)
		}

		// Flipping a bit in any character invalidates the token, and so does cutting it off there.
		for i := range token {
			flipped := token[i] ^ 1
			forged := token[:i] + string(flipped) + token[i+1:]
			if got, ok := ParseToken([][]byte{ours}, forged); ok {
				t.Errorf("forged token %q decodes to %+v", forged, got)
			}
			if _, ok := ParseToken([][]byte{ours}, token[:i]); ok {
				t.Errorf("truncated token %q is accepted", token[:i])
			}
		}
	}
}

func TestParseTokenRejectsOtherText(t *testing.T) {
	keys := [][]byte{[]byte("our key")}
	for _, token := range []string{"", "index.html", strings.Repeat("A", 24), strings.Repeat("A", 1e6), "\x00"} {
		if _, ok := ParseToken(keys, token); ok {
			t.Errorf("invalid token %.30q is accepted", token)
		}
	}
}

// releasedTokens are tokens that release 0.3.0 made with the key "our key", by source.
var releasedTokens = map[string]string{
	"198.51.100.7/32":      "xjNkB2svghBBULgeNQ4U76Qb",
	"2001:db8:1:2::/64":    "IAENuAABAAJrL4IQ9kOkXMfrr3j6bQ",
	"2001:db8:1:2::25/128": "IAENuAABAAIAAAAAAAAAJWsvghBceA-InxE-M-QP",
}

func TestTokensMatchThoseOfEarlierReleases(t *testing.T) {
	key := []byte("our key")
	for source, token := range releasedTokens {
		want := Token{Source: netip.MustParsePrefix(source), Until: time.Date(2026, 12, 26, 9, 0, 0, 0, time.UTC)}
		if got, ok := ParseToken([][]byte{key}, token); !ok || got != want {
			t.Errorf("ParseToken(%q) = %+v, %t, want %+v, true", token, got, ok, want)
		}
		if got := MakeToken(key, want); got != token {
			t.Errorf("MakeToken(%+v) = %q, want %q", want, got, token)
		}
	}
}

// The longest permitted host name, URL and contact must not exceed the line limit or split the link.
func TestLongestRejectionKeepsLinkIntact(t *testing.T) {
	const maxHostName, maxPageURL, maxContact = 253, 150, 150
	const isUnknownClient = false

	a := netip.MustParseAddr("2001:db8:aaaa:bbbb:cccc:dddd:eeee:ffff")
	until := time.Date(2026, 12, 26, 9, 0, 0, 0, time.UTC)
	token := MakeToken([]byte("key"), Token{Source: block.SourceOf(a, 128), Until: until})
	page := "https://" + strings.Repeat("p", maxPageURL-len("https://"))
	link := page + "/" + token
	help := helpText(link, strings.Repeat("c", maxContact), "")
	d := block.Decision{
		Drop:  true,
		Until: until,
		By:    &block.Entry{Prefix: block.SourceOf(a, 64), Cause: block.Dictionary, Since: until},
	}

	// Each length of the host name moves the link to another column.
	for n := 1; n <= maxHostName; n++ {
		rejection := buildRejection(&d, "", a, strings.Repeat("h", n), help, isUnknownClient)
		lines := rejection.lines()
		if slices.ContainsFunc(lines, func(line string) bool { return len(line+"\r\n") > maxReplyLength }) {
			t.Fatalf("with a host name of %d bytes, the reply is %q, want shorter lines", n, lines)
		}
		if !strings.Contains(strings.Join(lines, "\n"), link) {
			t.Fatalf("with a host name of %d bytes, the reply is %q, want the link on one line", n, lines)
		}
	}
}

// sourceFromBytes returns an IPv4 address for up to 4 bytes, a /64 for up to 8, and otherwise an IPv6 address.
func sourceFromBytes(b []byte) netip.Prefix {
	var padded [16]byte
	copy(padded[:], b)

	switch {
	case len(b) <= 4:
		return netip.PrefixFrom(netip.AddrFrom4([4]byte(padded[:4])), 32)
	case len(b) <= 8:
		return netip.PrefixFrom(netip.AddrFrom16(padded), 64)
	}
	return netip.PrefixFrom(netip.AddrFrom16(padded), 128)
}

// FuzzToken checks that a token decodes to what was signed, and that no edit of it is valid, unless the result is
// exactly the token for other content. The edit removes some characters at a position, and inserts others.
func FuzzToken(f *testing.F) {
	v4 := []byte{198, 51, 100, 7}
	v6 := netip.MustParseAddr("2001:db8:1:2::25").AsSlice()

	// The arguments are the address, the expiry, forVisitor, and the position, length and new text of the edit.
	f.Add(v4, uint32(0), false, uint8(3), uint8(1), "A")
	f.Add(v4, uint32(1), true, uint8(8), uint8(0), "\r\n\r\n\r\n") // as long as the token for a /64
	f.Add(v6[:8], uint32(1_800_000_000), false, uint8(29), uint8(1), "B")
	f.Add(v6, ^uint32(0), true, uint8(24), uint8(16), "")
	for _, token := range releasedTokens {
		f.Add(v6, uint32(0), false, uint8(0), uint8(40), token)
	}

	key := []byte("our key")
	otherKey := []byte("other key")
	f.Fuzz(func(t *testing.T, addr []byte, until uint32, forVisitor bool, at, remove uint8, insert string) {
		want := Token{Source: sourceFromBytes(addr), ForVisitor: forVisitor}
		if until != 0 {
			want.Until = time.Unix(int64(until), 0).UTC()
		}

		token := MakeToken(key, want)
		if got, ok := ParseToken([][]byte{otherKey, key}, token); !ok || got != want {
			t.Fatalf("ParseToken(%q) = %+v, %t, want %+v, true", token, got, ok, want)
		}
		if _, ok := ParseToken([][]byte{otherKey}, token); ok {
			t.Fatalf("%q is valid under another key", token)
		}

		from := min(int(at), len(token))
		to := min(from+int(remove), len(token))
		edited := token[:from] + insert + token[to:]
		if got, ok := ParseToken([][]byte{key}, edited); ok && MakeToken(key, got) != edited {
			t.Fatalf("%q is accepted as %+v", edited, got)
		}
	})
}
