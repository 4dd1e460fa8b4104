package evidence

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config/dnsbl"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
)

// TestExplainNamesDNSBL checks that a block based on one DNSBL names the list and its delisting page, and that an entry
// without a valid reason yields nil.
func TestExplainNamesDNSBL(t *testing.T) {
	a := netip.MustParseAddr("198.51.100.7")
	e := block.Entry{
		Prefix: netip.PrefixFrom(a, 32),
		Kind:   block.Block,
		Cause:  block.DNSBL,
		Scope:  block.ScopeMX,
		Until:  time.Now(),
		List:   dnsbl.ListNumber("zen.spamhaus.org"),
	}
	g := Explain(&e, a)
	if g.Words != "listed on zen.spamhaus.org" || g.Reason != "listed on zen.spamhaus.org" || len(g.Lists) != 1 || g.Lists[0].Page != "https://check.spamhaus.org/results/?query=198.51.100.7" {
		t.Errorf("%+v", g)
	}
	e.List = dnsbl.ListNumber("dnsbl.example.org")
	if g := Explain(&e, a); g.Reason != "listed on "+(&control.BlockList{Number: 55474}).Words() {
		t.Errorf("%+v", g)
	}
	engine := dnslist.NewEngine(dnslist.Options{Lists: []dnsbl.List{{Name: "dnsbl.example.org", Zone: "dnsbl.example.org"}}})
	if g := Explain(&e, a, engine); g.Reason != "listed on dnsbl.example.org" {
		t.Errorf("%+v", g)
	}
	for _, grounds := range []block.Grounds{"", "\xff", "rm -rf"} {
		e.List = 0
		e.Grounds = grounds
		if g := Explain(&e, a); g != nil {
			t.Errorf("%q: %+v", grounds, g)
		}
	}
}
