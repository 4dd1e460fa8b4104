package score

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

func TestSamplesAreRedacted(t *testing.T) {
	var s Samples
	p := netip.MustParsePrefix("192.0.2.1/32")
	short := []byte("reject: to=<alice@example.org> \x01")
	long := append(slices.Clone(short), strings.Repeat(" x", maxRawSampleLen)...)
	want := []string{maillog.Redact(short), maillog.Redact(long)}
	s.Add(p, short)
	s.Add(p, long)
	clear(short) // the caller may reuse the line
	for range 2 {
		if got := s.Get(p); !slices.Equal(got, want) || strings.Contains(got[0], "alice") {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestSamplesIncludeLineThatCausedVerdict(t *testing.T) {
	var s Samples
	p := netip.MustParsePrefix("192.0.2.1/32")
	for i := range 40 {
		s.Add(p, []byte(strconv.Itoa(i)))
		if i >= 9 {
			s.KeepLatest(p, t0)
		}
	}
	if got, want := s.Get(p), []string{"0", "3", "4", "9", "39"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
