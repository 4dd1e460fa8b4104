package daemon

import (
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/ops/api"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// TestScopeOfOrders: a block that comes from another host closes the ports that it closed there.
func TestScopeOfOrders(t *testing.T) {
	d := openTrapped(t, t.TempDir())
	desk := api.New(d.Office, nil, nil)
	for a, want := range map[string]block.Scope{"198.18.0.1/32": block.ScopeMX, "198.18.0.2/32": block.ScopeAll} {
		p := netip.MustParsePrefix(a)
		o := control.Order{Kind: block.Block, Prefix: p, For: "forever"}
		if want != block.Manual.Scope() {
			o.Scope = want
		}
		if _, err := desk.Orders("ann", []control.Order{o}); err != nil {
			t.Fatal(err)
		}
		if got := d.Table.Decide(p, time.Now()).Scope; got != want {
			t.Errorf("%s: %s, want %s", a, got, want)
		}
	}
}

// TestKnownSendersOnAList: who blocks a list hears which senders on it have had mail accepted here. A feed does not block them.
func TestKnownSendersOnAList(t *testing.T) {
	d := openTrapped(t, t.TempDir())
	desk, now := api.New(d.Office, nil, nil), time.Now()
	const friend = "198.18.0.7"
	for i := range 10 {
		d.Scorer.Observe(&maillog.Event{Source: netip.MustParseAddr(friend), Kind: maillog.Delivered, Time: now, Count: 1, User: uint64(i+1) << 58}, now)
	}
	var list block.Prefixes
	var orders []control.Order
	for _, p := range []string{"198.18.0.0/24", "198.18.1.1/32"} {
		if err := list.Add(netip.MustParsePrefix(p)); err != nil {
			t.Fatal(err)
		}
		orders = append(orders, control.Order{Kind: block.Block, Prefix: netip.MustParsePrefix(p)})
	}
	f, err := desk.SetFeed("ann", control.FeedRequest{Name: "drop", For: time.Hour}, list)
	if err != nil || f.Feed.Known != 1 || f.Known[0].Addr().String() != friend {
		t.Errorf("%+v, %v", f, err)
	}
	if _, err := os.Stat(filepath.Join(filepath.Dir(d.Config.State), "feeds", "drop.list")); err != nil {
		t.Error("the feed is not beside the state file:", err)
	}
	if w := d.Table.Decide(netip.MustParsePrefix(friend+"/32"), now); w.Drop {
		t.Errorf("the feed blocks a known sender: %+v", w)
	}
	sum, err := desk.Orders("ann", orders)
	if err != nil || sum.KnownSenders != 1 || sum.Known[0].Addr().String() != friend {
		t.Errorf("%+v, %v", sum, err)
	}
	if w := d.Table.Decide(netip.MustParsePrefix(friend+"/32"), now); !w.Drop {
		t.Errorf("a person's word does not count: %+v", w)
	}
}

func TestSkipKnownSenders(t *testing.T) {
	d := openTrapped(t, t.TempDir())
	desk, now := api.New(d.Office, nil, nil), time.Now()
	for _, a := range []string{"198.18.0.7", "198.18.2.7", "2001:db8:1::25"} {
		d.Scorer.Observe(&maillog.Event{Source: netip.MustParseAddr(a), Kind: maillog.Delivered, Time: now, Count: 1, User: 1 << 58}, now)
	}
	known := map[string]bool{
		"198.18.0.7/32": true, "198.18.0.8/32": false, "198.18.2.0/24": true, "198.18.3.0/24": false,
		"2001:db8:1::25/128": true, "2001:db8:2::25/128": false,
	}
	for _, skip := range []bool{true, false} {
		var orders []control.Order
		for p := range known {
			orders = append(orders, control.Order{Kind: block.Block, Prefix: netip.MustParsePrefix(p), SkipKnown: skip})
		}
		sum, err := desk.Orders("ann", orders)
		named := map[bool][]netip.Prefix{true: sum.SkippedKnown, false: sum.Known}[skip]
		if err != nil || len(named) != 3 || sum.Skipped+sum.KnownSenders != 3 || sum.Done+sum.Skipped != len(known) {
			t.Errorf("skip %v: %+v, %v", skip, sum, err)
		}
		for p, isKnown := range known {
			if got := d.Table.Decide(netip.MustParsePrefix(p), time.Now()).Drop; got != !(skip && isKnown) {
				t.Errorf("skip %v: %s is blocked: %v", skip, p, got)
			}
		}
	}
	if n := desk.Status().Accepted; n != 2 {
		t.Errorf("status counts %d blocked sources with accepted mail, want the two single ones", n)
	}
}
