package daemon

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve/resolvetest"
	"github.com/mxshield/mxshield/agent/internal/ops/api"
)

// restarted returns the next agent after d, with what d has written.
func (d *agent) restarted(t testing.TB, r *resolve.Resolver) *agent {
	t.Helper()
	d.Names.Stop()
	if err := d.Keeper.Commit(); err != nil {
		t.Fatal(err)
	}
	next := namedDaemon(t, r)
	next.Keeper.Kept = d.saved(t)
	next.Book.Load()
	next.OpenNeverBlock()
	next.Judges = next.NewJudge()
	next.Never.Refresh(t.Context(), false)
	return next
}

// TestAllowHost: a colleague at home is blocked, and his address changes. One command lets him in, also tomorrow and after a
// restart, until the allow ends or is taken back. The list shows how often the allow was needed.
func TestAllowHost(t *testing.T) {
	n, r, _ := resolvetest.Serve(t)
	d := namedDaemon(t, r)
	n.Set("home.example.net.", "A", "198.18.0.1")
	d.read("198.18.0.1", 100)
	if !drops(d, "198.18.0.1") {
		t.Fatal("he is not blocked")
	}
	desk := api.New(d.Office, nil, nil)
	s, err := desk.AllowName(t.Context(), "root", "host:Home.example.net", 30*24*time.Hour, false, "works from home")
	if err != nil || s.Rule != "host:home.example.net" || s.Ranges != 1 || s.By != "root" || s.Reason != "works from home" || time.Until(s.Until) < 29*24*time.Hour {
		t.Errorf("%+v, %v", s, err)
	}
	if drops(d, "198.18.0.1") {
		t.Error("he is still blocked when the command has answered")
	}
	d.read("198.18.0.1", 100)
	next := d.restarted(t, r)
	if list := next.Names.Known(); len(list) != 1 || list[0].By != "root" || list[0].Used != 1 || list[0].Reason != s.Reason || !list[0].Until.Equal(s.Until) {
		t.Errorf("after a restart: %+v", list)
	}
	next.read("198.18.0.1", 100)
	if drops(next, "198.18.0.1") {
		t.Error("he is blocked after a restart")
	}

	// The allow ends at its time, and can be taken back.
	d.Names.Follow(s.Until)
	d.Never.Refresh(t.Context(), false)
	if !drops(d, "198.18.0.1") {
		t.Error("the allow has no end")
	}
	if _, err := api.New(next.Office, nil, nil).DisallowName("root", "host:home.example.net"); err != nil {
		t.Fatal(err)
	}
	if last := next.restarted(t, r); len(last.Names.Known()) != 0 || last.Book.Len() != 0 {
		t.Errorf("it is taken back, and then there is %+v", last.Names.Known())
	}
}

// TestAllowedNameTurnsBad: an allowed domain was sold, and the new owner adds his attackers to its SPF record. A manual block
// stops one of them at once. When the allow is removed, all of them are blocked.
func TestAllowedNameTurnsBad(t *testing.T) {
	n, r, _ := resolvetest.Serve(t)
	d := namedDaemon(t, r)
	n.Set("sold.test.", "TXT", `"v=spf1 ip4:198.18.0.0/24 ip4:0.0.0.0/0 ip4:10.0.0.0/8 +all"`)
	desk := api.New(d.Office, nil, nil)
	if s, err := desk.AllowName(t.Context(), "root", "spf:sold.test", 0, true, ""); err != nil || s.Ranges != 1 || len(s.Notes) != 3 {
		t.Fatalf("%+v, %v", s, err)
	}
	for i := range 30 {
		d.read(fmt.Sprintf("198.18.0.%d", i), 100)
	}
	if s := d.Names.Known()[0]; s.Used < 30 || drops(d, "198.18.0.1") {
		t.Errorf("the list says that it was used %d times", s.Used)
	}
	if _, err := desk.Block("root", netip.MustParsePrefix("198.18.0.1/32"), time.Hour, false, ""); err != nil || !drops(d, "198.18.0.1") {
		t.Errorf("a block by hand does not hold: %v", err)
	}
	if _, err := desk.DisallowName("root", "spf:sold.test"); err != nil {
		t.Fatal(err)
	}
	d.read("198.18.0.2", 100)
	if !drops(d, "198.18.0.2") {
		t.Error("it is not blocked without the allow")
	}
}

// TestAllowDomain: if a domain is allowed because its mail server is blocked, the server need not be unblocked too.
func TestAllowDomain(t *testing.T) {
	n, r, _ := resolvetest.Serve(t)
	d := namedDaemon(t, r)
	n.Set(resolvetest.Reverse(t, "198.18.0.1"), "PTR", "mx.partner.test.")
	n.Set("mx.partner.test.", "A", "198.18.0.1")
	d.runNames(t)
	d.read("198.18.0.1", 100)
	eventually(t, "it is blocked", func() bool { return drops(d, "198.18.0.1") })
	if _, err := api.New(d.Office, nil, nil).AllowName(t.Context(), "root", "domain:partner.test", 0, true, ""); err != nil {
		t.Fatal(err)
	}
	eventually(t, "it is let in", func() bool { return !drops(d, "198.18.0.1") })
}

// TestAllowNameRefused: each error has its own text, and nothing changes.
func TestAllowNameRefused(t *testing.T) {
	n, r, _ := resolvetest.Serve(t)
	d := namedDaemon(t, r, "spf:config.test")
	n.Set("nospf.test.", "TXT", `"hello"`)
	n.Set("all.test.", "TXT", `"v=spf1 ip4:0.0.0.0/0 ip6:::/0 +all"`)
	n.Set("silent.test.", "A", "198.18.0.7")
	n.Hush("silent.test.")
	desk := api.New(d.Office, nil, nil)
	add := func(name string) error {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		_, err := desk.AllowName(ctx, "root", name, 0, true, "")
		return err
	}
	remove := func(name string) error { _, err := desk.DisallowName("root", name); return err }
	for _, c := range []struct {
		err    error
		status int
		says   string
	}{
		{add("host:none.test"), http.StatusBadRequest, "no address"},
		{add("spf:nospf.test"), http.StatusBadRequest, "no SPF record"},
		{add("spf:all.test"), http.StatusBadRequest, "no address that can be listed"},
		{add("spf:org"), http.StatusBadRequest, "top-level"},
		{add("host:"), http.StatusBadRequest, "no DNS name"},
		{remove("spf:other.test"), http.StatusNotFound, "is not allowed"},
		{remove("spf:config.test"), http.StatusConflict, "by the config"},
	} {
		var e *control.Error
		if !errors.As(c.err, &e) || e.Status != c.status || !strings.Contains(e.Text, c.says) || e.Hint == "" {
			t.Errorf("%+v, want %d %q", c.err, c.status, c.says)
		}
	}
	if d.Book.Len() > 0 {
		t.Errorf("%+v", d.Book)
	}
	if err := add("host:silent.test"); err != nil {
		t.Errorf("the DNS fails, and the order is refused: %v", err)
	}
	for i := range allowlist.MaxNames {
		if err := add(fmt.Sprintf("domain:d%d.test", i)); (err != nil) != (i == allowlist.MaxNames-1) {
			t.Fatalf("name %d: %v", i, err)
		}
	}
}

// TestAllowPrefixUsed: the list shows who allowed a prefix, and how often the allow prevented a block.
func TestAllowPrefixUsed(t *testing.T) {
	_, r, _ := resolvetest.Serve(t)
	d := namedDaemon(t, r)
	desk := api.New(d.Office, nil, nil)
	p := netip.MustParsePrefix("198.18.1.0/24")
	if _, err := desk.Allow("anna (uid 1000)", p, 0, true, "office"); err != nil {
		t.Fatal(err)
	}
	for i := range 3 {
		for range 2 { // a source counts once an hour
			d.read(fmt.Sprintf("198.18.1.%d", i), 100)
		}
	}
	d.Book.Keep(time.Now(), true)
	list := func(d *agent) control.Listed {
		t.Helper()
		l := api.New(d.Office, nil, nil).List(block.Query{Kinds: []block.Kind{block.Allow}})
		if len(l.Entries) != 1 {
			t.Fatalf("%+v", l)
		}
		return l.Entries[0]
	}
	if e := list(d); e.By != "anna (uid 1000)" || e.Used != 3 || e.LastUsed.IsZero() {
		t.Errorf("%+v", e)
	}
	// An allow of the config is counted too.
	d.Never.Configure([]config.Allow{{Prefix: netip.MustParsePrefix("198.18.2.0/24"), Line: 3}})
	d.Never.Refresh(t.Context(), false)
	d.read("198.18.2.7", 100)
	if uses := d.Book.Uses(d.Table.Never()); len(uses) != 1 || uses["198.18.2.0/24"] != 1 {
		t.Errorf("of the config: %v", uses)
	}
	d.Book.Tidy(d.Names, time.Now())
	if d.Book.Len() != 2 {
		t.Errorf("%+v", d.Book)
	}
	if _, err := desk.Disallow("root", p); err != nil {
		t.Fatal(err)
	}
	if d.Book.Len() != 1 {
		t.Errorf("%+v", d.Book)
	}
}
