package bpf

import (
	"errors"
	"io/fs"
	"net/netip"
	"path/filepath"
	"testing"
	"time"
)

// Pinned can unblock sources while an idle Shield is open, as with a hung agent.
func TestPinnedTablesCanBeUnblockedWithoutAgent(t *testing.T) {
	until := time.Now().Add(time.Hour)
	pins := testPins(t)
	filter := newVerdictFixtureWith(t, Options{Pins: pins}, []Rule{
		rule("198.18.0.1/32", ScopeMX, until),
		rule("198.18.0.2/32", ScopeMX, until),
		rule("198.18.1.0/24", ScopeMX, time.Time{}),
		rule("2001:db8:1::/64", ScopeMX, until),
		rule("2001:db8:2::/64", ScopeMX, until),
		rule("2001:db8:3::/48", ScopeMX, until),
	})
	pinned, err := OpenPinned(pins)
	must(t, err)
	defer pinned.Close()

	n := 0
	must(t, pinned.Each(func(Rule) bool {
		n++
		return true
	}))
	if n != 6 {
		t.Errorf("Each saw %d rules, want 6", n)
	}

	wantDrops := func(want bool, sources ...string) {
		t.Helper()
		for _, src := range sources {
			if got, _ := filter.run(t, "xdp", frame{src: src, port: 25}.bytes()); got.Drop() != want {
				t.Errorf("%s: %s, want a drop: %v", src, got, want)
			}
		}
	}
	wantDrops(true, "198.18.0.1", "198.18.0.2", "198.18.1.7", "2001:db8:1::7", "2001:db8:2::7", "2001:db8:3::7")

	for _, prefix := range []string{"198.18.0.1/32", "2001:db8:1::/64", "198.18.9.9/32"} {
		must(t, pinned.End(netip.MustParsePrefix(prefix)))
	}
	wantDrops(false, "198.18.0.1", "2001:db8:1::7")
	wantDrops(true, "198.18.0.2", "198.18.1.7", "2001:db8:2::7", "2001:db8:3::7")

	// Pass adds an exception to a CIDR, and unblocks the whole /64 for a single IPv6 address.
	for _, prefix := range []string{"198.18.1.7/32", "2001:db8:2::7/128", "2001:db8:3:1::/64"} {
		must(t, pinned.Pass(netip.MustParsePrefix(prefix), until))
	}
	wantDrops(false, "198.18.1.7", "2001:db8:2::7", "2001:db8:3:1::7")
	wantDrops(true, "198.18.0.2", "198.18.1.8", "2001:db8:3:2::7")

	must(t, pinned.End(netip.MustParsePrefix("198.18.1.0/24")))
	wantDrops(false, "198.18.1.8")

	// When the agent resumes, its writes take effect again.
	must(t, filter.shield.Set(netip.MustParsePrefix("198.18.0.1/32"), ScopeMX, until))
	must(t, filter.shield.Set(netip.MustParsePrefix("198.18.1.0/24"), ScopeMX, until))
	wantDrops(true, "198.18.0.1", "198.18.1.8")
}

func TestOpenPinnedFailsWithoutPins(t *testing.T) {
	requireBPF(t)
	if _, err := OpenPinned(filepath.Join(bpffs, "mxshield-test-none")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("OpenPinned without pins: %v, want fs.ErrNotExist", err)
	}
}
