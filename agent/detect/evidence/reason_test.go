package evidence

import (
	"net/netip"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/detect/score"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// TestExplainNamesDNSBL checks that a block based on one DNSBL names the list and its delisting page, and that an entry
// without a valid reason yields nil.
func TestExplainNamesDNSBL(t *testing.T) {
	a := netip.MustParseAddr("198.51.100.7")
	entry := block.Entry{
		Prefix: netip.PrefixFrom(a, 32),
		Kind:   block.Block,
		Cause:  block.DNSBL,
		Scope:  block.ScopeMX,
		Until:  time.Now(),
		List:   dnsbl.ListNumber("zen.spamhaus.org"),
	}

	// A built-in list has a name and a page.
	want := &control.Grounds{
		Words:  "listed on zen.spamhaus.org",
		Reason: "listed on zen.spamhaus.org",
		Lists: []control.BlockList{{
			Number: entry.List,
			Name:   "zen.spamhaus.org",
			Page:   "https://check.spamhaus.org/results/?query=198.51.100.7",
		}},
	}
	if diff := cmp.Diff(want, Explain(&entry, a)); diff != "" {
		t.Errorf("Explain for a built-in list mismatch (-want +got):\n%s", diff)
	}

	// Any other list has only a number, unless a ListNamer knows it.
	const zone = "dnsbl.example.org"
	entry.List = dnsbl.ListNumber(zone)
	unnamed := control.BlockList{Number: 55474} // ListNumber of the zone; peers must agree on it
	if got, want := Explain(&entry, a).Reason, "listed on "+unnamed.Words(); got != want {
		t.Errorf("Explain for an unknown list gives the reason %q, want %q", got, want)
	}

	engine := dnslist.NewEngine(dnslist.Options{Lists: []dnsbl.List{{Name: zone, Zone: zone}}})
	if got, want := Explain(&entry, a, engine).Reason, "listed on "+zone; got != want {
		t.Errorf("Explain for a configured list gives the reason %q, want %q", got, want)
	}

	// Without a list, the entry needs a valid summary.
	entry.List = 0
	for _, grounds := range []block.Grounds{"", "\xff", "rm -rf"} {
		entry.Grounds = grounds
		if got := Explain(&entry, a); got != nil {
			t.Errorf("Explain for the summary %q = %+v, want nil", grounds, got)
		}
	}
}

func TestExplainGivesReasonForNetwork(t *testing.T) {
	summary := score.Summary{Offenders: 14}
	entry := block.Entry{Prefix: netip.MustParsePrefix("198.18.1.0/24"), Kind: block.Block, Grounds: summary.Encode()}

	const want = "14 offending hosts or subnets in this network"
	if got := Explain(&entry, entry.Prefix.Addr()).Reason; got != want {
		t.Errorf("the reason is %q, want %q", got, want)
	}
}
