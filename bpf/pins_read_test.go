package bpf

import (
	"errors"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// Pinned can unblock sources while an idle Shield is open, as with a hung agent.
func TestPinnedTablesCanBeUnblockedWithoutAgent(t *testing.T) {
	t.Parallel()
	until := time.Now().Add(time.Hour)
	pins := testPins(t)
	filter := newVerdictFixtureWith(t, Options{Pins: pins}, []Rule{
		rule("198.18.0.1/32", ScopeMX, until),
		rule("198.18.0.2/32", ScopeMX, until),
		rule("198.18.1.0/24", ScopeMX, noExpiry),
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

	wantMatch := func(src string, want bool) {
		t.Helper()
		addr := netip.MustParseAddr(src)
		_, drops, err := pinned.Match(netip.PrefixFrom(addr, addr.BitLen()))
		must(t, err)
		if drops != want {
			t.Errorf("Match(%s) = %t, want %t", src, drops, want)
		}
	}
	wantDropped := func(sources ...string) {
		t.Helper()
		for _, src := range sources {
			wantMatch(src, true)
			if got := filter.verdictFor(t, src); !got.Drop() {
				t.Errorf("packet from %s: got %s, want a drop", src, got)
			}
		}
	}
	wantPassed := func(sources ...string) {
		t.Helper()
		for _, src := range sources {
			wantMatch(src, false)
			if got := filter.verdictFor(t, src); got.Drop() {
				t.Errorf("packet from %s: got %s, want it to pass", src, got)
			}
		}
	}
	wantDropped("198.18.0.1", "198.18.0.2", "198.18.1.7", "2001:db8:1::7", "2001:db8:2::7", "2001:db8:3::7")

	// End unblocks exactly the given prefix. One that is not blocked is no error.
	for _, prefix := range []string{"198.18.0.1/32", "2001:db8:1::/64", "198.18.9.9/32"} {
		must(t, pinned.End(netip.MustParsePrefix(prefix)))
	}
	wantPassed("198.18.0.1", "2001:db8:1::7")
	wantDropped("198.18.0.2", "198.18.1.7", "2001:db8:2::7", "2001:db8:3::7")

	// Pass adds an exception to a CIDR, and unblocks the whole /64 for a single IPv6 address.
	for _, prefix := range []string{"198.18.1.7/32", "2001:db8:2::7/128", "2001:db8:3:1::/64"} {
		must(t, pinned.Pass(netip.MustParsePrefix(prefix), until))
	}
	wantPassed("198.18.1.7", "2001:db8:2::7", "2001:db8:3:1::7")
	wantDropped("198.18.0.2", "198.18.1.8", "2001:db8:3:2::7")

	// An exception that has expired is still the longest match.
	must(t, pinned.End(netip.MustParsePrefix("198.18.1.7/32")))
	wantPassed("198.18.1.7")

	// End also unblocks a CIDR.
	must(t, pinned.End(netip.MustParsePrefix("198.18.1.0/24")))
	wantPassed("198.18.1.8")

	// When the agent resumes, its writes take effect again.
	must(t, filter.shield.Set(netip.MustParsePrefix("198.18.0.1/32"), ScopeMX, until))
	must(t, filter.shield.Set(netip.MustParsePrefix("198.18.1.0/24"), ScopeMX, until))
	wantDropped("198.18.0.1", "198.18.1.8")
}

func TestOpenPinnedFailsWithoutPins(t *testing.T) {
	t.Parallel()
	requireBPF(t)
	if _, err := OpenPinned(filepath.Join(bpffs, "mxshield-test-none")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("OpenPinned without pins: %v, want fs.ErrNotExist", err)
	}
}

// The programs keep dropping packets without a pin, so the error must not claim that nothing is pinned.
func TestOpenPinnedReportsIncompleteGeneration(t *testing.T) {
	t.Parallel()
	pins := testPins(t)
	s := openTestShield(t, Options{Pins: pins})
	must(t, os.Remove(s.tables.gen.pinPath(cidrRegionsPin)))

	_, err := OpenPinned(pins)
	if err == nil || errors.Is(err, fs.ErrNotExist) || !strings.Contains(err.Error(), "pin is missing") {
		t.Errorf("OpenPinned without %s: %v, want an error about the missing pin", cidrRegionsPin, err)
	}
}
