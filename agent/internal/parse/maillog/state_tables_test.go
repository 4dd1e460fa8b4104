package maillog

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"regexp"
	"strings"
	"testing"
)

func TestLower8(t *testing.T) {
	for c := range 256 {
		for i := range 8 {
			got, want := Lower8(uint64(c)<<(8*i)), uint64(bytes.ToLower([]byte{byte(c)})[0])
			if c >= 0x80 {
				want = uint64(c) // no letter of ASCII
			}
			if got != want<<(8*i) {
				t.Errorf("byte %d, place %d: %x", c, i, got)
			}
		}
	}
	if Lower8(0xff5a41407b5b6100) != 0xff7a61407b5b6100 {
		t.Errorf("%x", Lower8(0xff5a41407b5b6100))
	}
}

func TestHash(t *testing.T) {
	seen := map[uint64]string{}
	rnd := rand.New(rand.NewPCG(1, 2))
	for i := range 200_000 {
		b := fmt.Appendf(nil, "%X", i)
		switch i % 4 {
		case 1:
			b = bytes.Repeat([]byte{0}, i%64/4) // only the length differs
		case 2:
			b = fmt.Appendf(nil, "user%d@example.org", i)
		case 3:
			b = make([]byte, 16)
			b[rnd.IntN(16)], b[rnd.IntN(16)] = byte(i), byte(i>>8)
		}
		h := hash(7, b, false)
		if was, ok := seen[h]; ok && was != string(b) {
			t.Fatalf("%q and %q: %x", was, b, h)
		}
		seen[h] = string(b)
		if up := bytes.ToUpper(b); i%4 != 3 && hash(7, up, true) != hash(7, bytes.ToLower(up), true) || hash(8, b, false) == h {
			t.Fatalf("%q", b)
		}
	}
}

// TestPendingStaysSmall: the ring is as long as what waits at one time needs, whatever passes through; and nothing is
// lost before max of them wait.
func TestPendingStaysSmall(t *testing.T) {
	const most = 10_000
	var p pending
	p.init(most, 1800)
	a := netip.MustParseAddr("192.0.2.1")
	p.add(1, a, 1000, false) // waits all the time
	for k := uint64(2); k < 100_000; k++ {
		p.add(k, a, 1000, false)
		if k > 100 {
			if _, ok := p.take(k-99, 1000); !ok {
				t.Fatalf("%d is lost", k-99)
			}
		}
		if p.look(1, 1000) == nil {
			t.Fatalf("the first is lost at %d", k)
		}
	}
	if len(p.ring) > 512 {
		t.Errorf("%d places for a hundred", len(p.ring))
	}
	for k := uint64(200_000); k < 200_000+most; k++ {
		p.add(k, a, 1000, false)
	}
	if len(p.ring) != most || p.live != most {
		t.Fatalf("%d of %d", p.live, len(p.ring))
	}
	for k := uint64(200_000); k < 200_000+most; k++ {
		if p.look(k, 1000) == nil {
			t.Fatalf("%d is lost", k)
		}
	}
	if p.look(1, 1000) != nil {
		t.Error("the oldest did not give way")
	}
}

// TestMessageID: against an expression.
func TestMessageID(t *testing.T) {
	re := regexp.MustCompile(`^[A-Za-z0-9]{6}-(?:[A-Za-z0-9]{6}-[A-Za-z0-9]{2}|[A-Za-z0-9]{11}-[A-Za-z0-9]{4}) `)
	rnd := rand.New(rand.NewPCG(15, 16))
	found := 0
	for range 100_000 {
		b := []byte([]string{"1rgXyz-0001Ab-Cd <= x@example.org", "1rgXyz-00000000Abc-1De2 Completed"}[rnd.IntN(2)])
		for range rnd.IntN(3) {
			b[rnd.IntN(25)] = "-- aZ0_/:\x80"[rnd.IntN(10)]
		}
		b = b[:len(b)-rnd.IntN(len(b))]
		want := len(re.Find(b))
		if got := messageID(b); got != want {
			t.Fatalf("%q: %d, want %d", b, got, want)
		}
		if want > 0 {
			found++
		}
	}
	if found < 20_000 {
		t.Errorf("only %d are ids", found)
	}
}

// TestLoginTable: against maps.
func TestLoginTable(t *testing.T) {
	rnd := rand.New(rand.NewPCG(19, 20))
	var got logins
	young, old := map[[16]byte]login{}, map[[16]byte]login{}
	for i := range 100_000 {
		addr := netip.AddrFrom4([4]byte{10, 0, byte(rnd.IntN(40)), byte(rnd.IntN(256))}).As16()
		if i%3 == 0 {
			addr = netip.AddrFrom16([16]byte{0x20, 1, 7: byte(rnd.IntN(20)), 15: byte(rnd.IntN(200))}).As16()
		}
		want, ok := young[addr]
		if !ok {
			if want = old[addr]; len(young) == loginSources {
				young, old = map[[16]byte]login{}, young
			}
		}
		l := got.of(addr)
		if *l != want || len(got.young.list) > loginSources {
			t.Fatalf("%d: %+v, want %+v", i, *l, want)
		}
		l.at, l.owed[1] = int64(i), uint16(i)
		young[addr] = *l
	}
	if len(got.young.list) != len(young) || len(got.old.list) != len(old) || len(old) != loginSources {
		t.Errorf("%d and %d, want %d and %d", len(got.young.list), len(got.old.list), len(young), len(old))
	}
}

// TestKnownTags: whoever writes under ever new and long tags fills no memory, and the mail server's tag is known again.
func TestKnownTags(t *testing.T) {
	p := New(Options{})
	var e Event
	line := func(tag string) {
		p.Parse([]byte("Mar  2 10:00:00 mx1 "+tag+"[7]: connect from unknown[192.0.2.1]"), corpusRef, &e)
	}
	for i := range 3 * mostKnown {
		line(fmt.Sprintf("tag%d", i))
		line(strings.Repeat("x", longestKnown) + fmt.Sprint(i))
	}
	if line("postfix/smtpd"); e.Kind != Connect {
		t.Errorf("%+v", e)
	}
	if _, ok := p.headers.known["mx1 postfix/smtpd"]; !ok || len(p.headers.known) > mostKnown {
		t.Errorf("%d are known, the mail server: %v", len(p.headers.known), ok)
	}
	for text := range p.headers.known {
		if len(text) > longestKnown {
			t.Fatalf("%d bytes are kept", len(text))
		}
	}
}
