package history

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func TestSamplesAreRedacted(t *testing.T) {
	var s logSamples
	p := netip.MustParsePrefix("192.0.2.1/32")
	short := []byte("reject: to=<alice@example.org> \x01")
	long := append(slices.Clone(short), strings.Repeat(" x", maxRawSampleLen)...)
	want := []string{maillog.Redact(short), maillog.Redact(long)}

	s.Add(p, short)
	s.Add(p, long)
	clear(short) // the caller may reuse the line

	for range 2 { // reading the samples must not change them
		if got := s.Get(p); !slices.Equal(got, want) || strings.Contains(got[0], "alice") {
			t.Errorf("Get(%s) = %q, want %q", p, got, want)
		}
	}
}

func TestSamplesIncludeLineThatCausedVerdict(t *testing.T) {
	var s logSamples
	p := netip.MustParsePrefix("192.0.2.1/32")
	verdictAt := time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)

	// Line 9 causes a verdict, and each later line repeats it.
	for i := range 40 {
		s.Add(p, []byte(strconv.Itoa(i)))
		if i >= 9 {
			s.KeepLatest(p, verdictAt)
		}
	}

	// Lines 0 to 4 filled the five places. Line 9 and the latest line have each displaced the second oldest.
	want := []string{"0", "3", "4", "9", "39"}
	if got := s.Get(p); !slices.Equal(got, want) {
		t.Errorf("Get(%s) = %q, want %q", p, got, want)
	}
}

// TestSamplesKeepFirstAndRecentLines checks that the first lines of a source are kept, and that a flood replaces a few
// of them with recent ones.
func TestSamplesKeepFirstAndRecentLines(t *testing.T) {
	var s logSamples
	p := netip.PrefixFrom(client, 32)
	for i := range 200 {
		s.Add(p, fmt.Appendf(nil, "%d to=<alice@example.org>", i))
	}

	const first, last = "0 to=<a***@example.org>", "199 to=<a***@example.org>"
	if got := s.Get(p); len(got) != 5 || got[0] != first || got[4] != last {
		t.Errorf("after 200 lines, Get(%s) = %q, want five lines from %q to %q", p, got, first, last)
	}

	// The samples of other prefixes displace them.
	for i := range 5000 {
		other := netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)})
		s.Add(netip.PrefixFrom(other, 32), []byte("x"))
	}
	if got := s.Get(p); got != nil {
		t.Errorf("after 5000 other prefixes, Get(%s) = %q, want nil", p, got)
	}
	if got := s.byPrefix.Len(); got != maxSamplePrefixes {
		t.Errorf("there are samples for %d prefixes, want %d", got, maxSamplePrefixes)
	}
}
