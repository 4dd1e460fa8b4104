package policy

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

var now = time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)

// A court is a score whose verdicts go to a judge. Two of its gates belong to the test.
type court struct {
	*Policy
	t    *testing.T
	wait bool   // cases wait at the first gate of the test
	name string // the second gate of the test spares the source because of this rule
}

func newCourt(t *testing.T) *court {
	x := &court{t: t}
	table := block.New(block.Options{Origin: "mx1"})
	cfg := score.DefaultConfig()
	cfg.Blocked = table.Blocks
	score := score.New(cfg)
	home := netip.MustParseAddr("2001:db8:1::1")
	x.Policy = &Policy{Table: table, Score: score, Gates: Gates(
		nil,
		SpareNeighbours(func(p netip.Prefix) bool { return p.Contains(home) }, func(a netip.Addr) netip.Prefix { p, _ := a.Prefix(64); return p }),
		SpareOthers(score),
		func(*Case) Answer { return Answer{Wait: x.wait} },
		SpareNames(func(netip.Addr) (string, bool) { return x.name, x.name != "" }),
	)}
	return x
}

// accuse makes a source guess recipients until the score gives a verdict.
func (x *court) accuse(a string) *Case {
	x.t.Helper()
	source := netip.MustParseAddr(a)
	for i := range 100 {
		user := uint64(i+1) * 0x9e3779b97f4a7c15
		e := maillog.Event{Kind: maillog.UnknownRecipient, Source: source, Time: now, Count: 1, User: user}
		if v, ok := x.Score.Observe(&e, now); ok {
			return &Case{Verdict: &v, Source: source, Now: now}
		}
	}
	x.t.Fatal("no verdict")
	return nil
}

func (x *court) drops(p string) bool { return x.Table.Decide(netip.MustParsePrefix(p), now).Drop }

// TestGates: each gate can spare a source, and its name is part of the result. A source that passes all gates is blocked.
func TestGates(t *testing.T) {
	for gate, c := range map[string]struct {
		source string
		before func(x *court)
		says   string
	}{
		"": {"198.51.100.7", func(*court) {}, ""},
		Others: {"198.51.100.7", func(x *court) {
			x.Score.SetOwnMX([]netip.Addr{netip.MustParseAddr("198.51.100.7")})
		}, "MX of our own domains"},
		Names: {"198.51.100.7", func(x *court) { x.name = "domain:example.net" }, "domain:example.net"},
		Never: {"198.51.100.7", func(x *court) {
			_ = x.Table.SetNever([]block.Never{{Prefix: netip.MustParsePrefix("198.51.100.0/24"), Rule: "Postfix mynetworks"}}, now)
		}, "mynetworks"},
		Unblocked: {"198.51.100.7", func(x *court) {
			p := netip.MustParsePrefix("198.51.100.7/32")
			if _, err := x.Table.Apply(block.Entry{Prefix: p, Kind: block.Block, Cause: block.Manual, Scope: block.ScopeAll, Since: now, Until: now.Add(time.Hour)}, now.Add(-time.Minute)); err != nil {
				x.t.Fatal(err)
			}
			if _, err := x.Table.Apply(block.Entry{Prefix: p, Kind: block.Clear, Until: now.Add(time.Hour)}, now.Add(-time.Second)); err != nil {
				x.t.Fatal(err)
			}
		}, "until"},
	} {
		t.Run("gate "+gate, func(t *testing.T) {
			x := newCourt(t)
			c.before(x)
			o := x.Enter(x.accuse(c.source))
			if o.Gate != gate || o.Err != nil || !strings.Contains(o.Spared, c.says) || x.drops(c.source+"/32") != (gate == "") {
				t.Errorf("%+v, dropped %v", o, x.drops(c.source+"/32"))
			}
			a, _ := x.Score.Lookup(netip.MustParseAddr(c.source), now)
			if gate == "" && a.Repeat != 1 {
				t.Error("the next block will not last longer")
			}
			if gate == Unblocked && a.Evidence.Score > 0 {
				t.Error("old evidence would block it when the hold is over")
			}
		})
	}
}

// TestWaiting: a case waits for the name of its source. It continues after that gate, and is decided by what is known then.
func TestWaiting(t *testing.T) {
	for name, spared := range map[string]bool{"": false, "domain:example.net": true} {
		x := newCourt(t)
		x.wait = true
		c := x.accuse("198.51.100.7")
		if o := x.Enter(c); !o.Wait || x.drops("198.51.100.7/32") {
			t.Fatalf("%+v", o)
		}
		x.name = name
		if o := x.Resume(c, Asked); o.Wait || (o.Gate == Names) != spared || x.drops("198.51.100.7/32") == spared {
			t.Errorf("%q: %+v", name, o)
		}
	}
}

// TestNeighbour: in our own /64, only the address of the attacker is blocked.
func TestNeighbour(t *testing.T) {
	x := newCourt(t)
	if o := x.Enter(x.accuse("2001:db8:1::bad")); o.Gate != "" || o.Err != nil {
		t.Fatalf("%+v", o)
	}
	if !x.drops("2001:db8:1::bad/128") || x.drops("2001:db8:1::2/128") {
		t.Error("the attacker passes, or his neighbour does not")
	}
	if o := x.Enter(x.accuse("2001:db8:2::bad")); o.Gate != "" || !x.drops("2001:db8:2::2/128") {
		t.Errorf("elsewhere the /64 is the source: %+v", o)
	}
}

// TestRefused: if the source is neither blocked nor spared, the result is an error.
func TestRefused(t *testing.T) {
	x := newCourt(t)
	c := x.accuse("198.51.100.7")
	c.Verdict.Prefix = netip.MustParsePrefix("198.0.0.0/8")
	if o := x.Enter(c); o.Err == nil || o.Gate != "" {
		t.Errorf("%+v", o)
	}
}

func TestIPv6SourceIsNarrowed(t *testing.T) {
	for _, c := range []struct {
		name  string
		known bool
		list  uint16
		want  []int // prefix length of the block for each new address
	}{
		{"unknown source", false, 0, []int{64}},
		{"known to the cluster", true, 0, []int{128, 128, 128, 64}},
		{"DNSBL listing", false, 7, []int{128, 128, 128, 64}},
	} {
		x := newCourt(t)
		x.Known = func(netip.Addr, time.Time) bool { return c.known }
		x.Table.SetRefusing([]uint16{7}, now)
		a := netip.MustParseAddr("2001:db8:2::")
		source := netip.PrefixFrom(a, 64)
		for i, bits := range c.want {
			a = a.Next()
			v := score.Verdict{Prefix: source, Source: source, Cause: block.DNSBL, Scope: block.ScopeMX, Since: now, Until: now.Add(time.Hour), List: c.list}
			if o := x.Enter(&Case{Verdict: &v, Source: a, Now: now}); o.Err != nil || o.Result.Entry.Prefix.Bits() != bits {
				t.Errorf("%s: address %d: blocked %v (%v), want a /%d", c.name, i+1, o.Result.Entry.Prefix, o.Err, bits)
			}
		}
	}
}
