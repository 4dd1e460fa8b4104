package daemon

import (
	"errors"
	"net/http"
	"net/netip"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve/resolvetest"
	"github.com/mxshield/mxshield/agent/internal/ops/api"
	"github.com/mxshield/mxshield/agent/internal/ops/dispatch"
	"github.com/mxshield/mxshield/agent/internal/ops/responder"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
)

const pageConfig = "blocked_page: https://mx.example.org/blocked"

// ownBlock asks as the page for blocked senders does.
func (a *crewAgent) ownBlock(what, word string) (o control.OwnBlock, err error) {
	c := control.NewClient(control.SenderSocket(a.path("sock")).Path, 30*time.Second)
	return o, c.Post(a.crew.t.Context(), "/v1/own-block"+what, control.TokenRequest{Token: word}, &o)
}

// TestOwnWish: a sender whose mail was accepted before is blocked, and reads why on one member. He lets himself in there, and so on all.
// Half of his points stay, the next offence blocks him again, and he cannot do it twice.
func TestOwnWish(t *testing.T) {
	c := newCrew(t)
	a, b := c.add(pageConfig), c.add(pageConfig)
	c.meet()
	const source, neighbour, stranger = "198.18.0.1", "198.18.0.2", "198.18.1.1"
	for _, m := range c.hosts {
		m.delivers(source, 1)
		m.delivers(neighbour, 1)
		m.await("knows them", func() bool { return m.status().KnownSenders == 2 })
	}
	words := map[string]string{}
	for _, s := range []string{source, neighbour, stranger} {
		a.guesses(s, 60)
		c.all(s, block.RuleBlock)
		page := b.why(s).Page
		if page != a.why(s).Page || !strings.HasPrefix(page, "https://mx.example.org/blocked/") {
			t.Errorf("%s: one member has the page %s, the other %s", s, a.why(s).Page, page)
		}
		words[s] = path.Base(page)
	}
	stays := func(at *crewAgent, s string, want control.Stays) {
		t.Helper()
		if o, err := at.ownBlock("", words[s]); err != nil || !o.Blocked || o.Cause != block.Dictionary || o.Source.Addr().String() != s || o.Stays != want {
			t.Errorf("%s at %s: %+v, %v, want %q", s, at.name, o, err, want)
		}
	}
	stays(a, stranger, control.StaysUnknown)
	if o, err := a.ownBlock("/end", words[stranger]); err != nil || !o.Blocked {
		t.Errorf("a stranger lets himself in: %+v, %v", o, err)
	}
	stays(a, source, "")
	if o, err := a.ownBlock("/end", words[source]); err != nil || o.Blocked {
		t.Errorf("he is not let in: %+v, %v", o, err)
	}
	c.all(source, block.RuleCleared)
	w := a.why(source)
	if k := w.Known; k == nil || k.Score < 0.45*k.Threshold || k.Score > 0.5*k.Threshold {
		t.Errorf("the points: %+v", k)
	}
	if h := w.History[0]; h.Who != "the blocked sender" || h.Detail != pipeline.ByOwnWish {
		t.Errorf("the history: %+v", w.History)
	}
	b.await("has it in its history", func() bool {
		return slices.ContainsFunc(b.why(source).History, func(h control.Audit) bool {
			return h.Who == "node mx1" && strings.HasPrefix(h.Detail, pipeline.ByOwnWish)
		})
	})
	stays(a, neighbour, control.StaysMonth)

	// The clear is from the second in which it was made, and holds off what happened in it.
	a.await("the next second", func() bool { return time.Now().After(w.Decision.Clear.Until) })
	a.guesses(source, 40)
	c.all(source, block.RuleBlock)
	stays(a, source, control.StaysMonth)
	stays(b, source, control.StaysMonth)

	// The page for blocked senders may do nothing else.
	var no *control.Error
	sender := control.NewClient(control.SenderSocket(a.path("sock")).Path, 30*time.Second)
	for _, path := range []string{"/v1/unblock", "/v1/ask", "/v1/off"} {
		if err := sender.Post(t.Context(), path, struct{}{}, new(any)); !errors.As(err, &no) || no.Status != http.StatusForbidden {
			t.Errorf("%s: %v", path, err)
		}
	}
	if err := sender.Get(t.Context(), "/v1/status", nil, new(any)); !errors.As(err, &no) || no.Status != http.StatusForbidden {
		t.Errorf("status: %v", err)
	}
}

// paged is an agent without a cluster that has a page for blocked senders.
func paged(t *testing.T) *api.Server {
	d, _ := pagedAt(t)
	return d
}

// pagedAt returns it with its DNS server.
func pagedAt(t *testing.T) (*api.Server, *resolvetest.Names) {
	n, r, _ := resolvetest.Serve(t)
	d := namedDaemon(t, r)
	d.Config.BlockedPage = "https://mx.example.org/blocked/"
	d.Page = dispatch.NewBlockedPage(d.Office)
	return api.New(d.Office, nil, nil), n
}

// TestLinks: links that are forged, too old or of another site open nothing.
func TestLinks(t *testing.T) {
	d, other := paged(t), paged(t)
	source, now := netip.MustParseAddr("198.18.0.1"), time.Now()
	link := func(of *api.Server, until time.Time) string { return path.Base(of.Core.Page.Link(source, until)) }
	for name, x := range map[string]struct {
		word string
		ok   bool
	}{
		"a good one":           {link(d, now.Add(time.Hour)), true},
		"over since yesterday": {link(d, now.Add(-dispatch.Day)), true},
		"without end":          {link(d, time.Time{}), true},
		"old":                  {link(d, now.Add(-dispatch.PageAfter-time.Minute)), false},
		"of another site":      {link(other, now.Add(time.Hour)), false},
		"of a known key":       {responder.MakeToken(nil, netip.PrefixFrom(source, 32), now.Add(time.Hour)), false},
		"none":                 {"", false},
	} {
		o, err := d.OwnBlock(x.word)
		var no *control.Error
		if x.ok != (err == nil) || !x.ok && (!errors.As(err, &no) || no.Status != http.StatusNotFound) || o.Blocked {
			t.Errorf("%s: %+v, %v", name, o, err)
		}
	}
}

// TestByHandStays: a person's block, and one against password guessers, is for people to end.
func TestByHandStays(t *testing.T) {
	d := paged(t)
	for source, x := range map[string]struct {
		cause block.Cause
		want  control.Stays
	}{"198.18.0.1": {block.Manual, control.StaysByHand}, "198.18.0.2": {block.AuthBrute, control.StaysLogins}, "2001:db8::7": {block.Manual, control.StaysByHand}} {
		a := netip.MustParseAddr(source)
		e := block.Entry{Prefix: netip.PrefixFrom(a, a.BitLen()), Kind: block.Block, Cause: x.cause, Scope: x.cause.Scope(), Until: time.Now().Add(time.Hour)}
		if _, err := d.Core.Table.Apply(e, time.Now()); err != nil {
			t.Fatal(err)
		}
		o, err := d.EndOwnBlock(path.Base(d.Core.Page.Link(a, e.Until)))
		if err != nil || !o.Blocked || o.Stays != x.want {
			t.Errorf("%s: %+v, %v", source, o, err)
		}
	}
}

// TestOwnWishBudget: ten a day may let themselves in, and a network once a month, also after a restart.
func TestOwnWishBudget(t *testing.T) {
	d := paged(t).Core
	now := time.Now()
	try := func(source string, at time.Time, want control.Stays) {
		t.Helper()
		if got := d.Page.Take(netip.MustParsePrefix(source), at); got != want {
			t.Errorf("%s: %q, want %q", source, got, want)
		}
	}
	for i := range dispatch.LetInPerDay {
		a := netip.AddrFrom4([4]byte{198, 18, byte(i), 1})
		try(a.String()+"/32", now.Add(time.Duration(i)*time.Minute), "")
	}
	try("198.18.99.1/32", now.Add(time.Hour), control.StaysToday)
	try("198.18.0.200/32", now.Add(time.Hour), control.StaysMonth)
	kept, changed := d.Page.Save()
	if !changed {
		t.Fatal("nothing to store")
	}
	d.Keeper.Kept[dispatch.PageKey] = kept
	d.Page = dispatch.NewBlockedPage(d)
	try("2001:db8:1:2::/64", now.Add(dispatch.Day+time.Hour), "")
	try("2001:db8:1:3::/64", now.Add(dispatch.Day+time.Hour), control.StaysMonth)
	try("198.18.0.200/32", now.Add(dispatch.LetInOnce-time.Minute), control.StaysMonth)
	try("198.18.0.200/32", now.Add(dispatch.LetInOnce), "")
}

// TestPageIsTrue: the page does not say that mail is refused while nothing is dropped. It names the network that is blocked as a whole,
// because the reader's own server may have done nothing.
func TestPageIsTrue(t *testing.T) {
	d := paged(t)
	until := time.Now().Add(time.Hour)
	for _, p := range []string{"198.18.0.1/32", "198.18.1.0/24"} {
		if _, err := d.Core.Table.Apply(block.Entry{Prefix: netip.MustParsePrefix(p), Kind: block.Block, Cause: block.Dictionary, Scope: block.ScopeMX, Until: until}, time.Now()); err != nil {
			t.Fatal(err)
		}
	}
	reads := func(source, network string, passes bool) {
		t.Helper()
		o, err := d.OwnBlock(path.Base(d.Core.Page.Link(netip.MustParseAddr(source), until)))
		var want netip.Prefix
		if network != "" {
			want = netip.MustParsePrefix(network)
		}
		if err != nil || !o.Blocked || o.Passes != passes || o.Network != want {
			t.Errorf("%s: %+v, %v", source, o, err)
		}
	}
	reads("198.18.0.1", "", false)
	reads("198.18.1.1", "198.18.1.0/24", false)
	d.Core.Power.SwitchOff("root", "")
	reads("198.18.0.1", "", true)
	d.Core.Power.AllowOn()
	d.Core.Config.DryRun = true
	reads("198.18.0.1", "", true)
}

// TestByHandInsideStays: who ends the block of his /64 does not end what a person has blocked in it.
func TestByHandInsideStays(t *testing.T) {
	d := paged(t)
	until := time.Now().Add(time.Hour)
	for p, cause := range map[string]block.Cause{"2001:db8:1:2::/64": block.Dictionary, "2001:db8:1:2::7/128": block.Manual} {
		if _, err := d.Core.Table.Apply(block.Entry{Prefix: netip.MustParsePrefix(p), Kind: block.Block, Cause: cause, Scope: cause.Scope(), Until: until}, time.Now()); err != nil {
			t.Fatal(err)
		}
	}
	o, err := d.EndOwnBlock(path.Base(d.Core.Page.Link(netip.MustParseAddr("2001:db8:1:2::8"), until)))
	if err != nil || o.Stays != control.StaysByHand {
		t.Errorf("%+v, %v", o, err)
	}
}
