package daemon

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve/resolvetest"
	"github.com/mxshield/mxshield/agent/internal/ops/api"
)

// blockMany makes n automatic blocks that began at the given time.
func (d *agent) blockMany(t testing.TB, n int, first string, cause block.Cause, since time.Time) {
	t.Helper()
	a := netip.MustParseAddr(first)
	for range n {
		e := block.Entry{Prefix: netip.PrefixFrom(a, a.BitLen()), Kind: block.Block, Cause: cause, Scope: block.ScopeMX, Since: since, Until: time.Now().Add(time.Hour)}
		if _, err := d.Table.Apply(e, time.Now()); err != nil {
			t.Fatal(err)
		}
		a = a.Next()
	}
}

// TestUnblockAll: since an hour ago a DNS list has listed everybody. All blocks due to this list since then are ended, and no
// others.
func TestUnblockAll(t *testing.T) {
	_, r, _ := resolvetest.Serve(t)
	d := namedDaemon(t, r)
	desk, now := api.New(d.Office, nil, nil), time.Now()
	d.blockMany(t, 30, "198.18.0.0", block.DNSBL, now.Add(-time.Minute))
	d.blockMany(t, 20, "198.18.1.0", block.DNSBL, now.Add(-2*time.Hour))
	d.blockMany(t, 10, "198.18.2.0", block.Dictionary, now.Add(-time.Minute))
	q := block.Query{Cause: block.DNSBL, Since: now.Add(-time.Hour)}
	for _, count := range []bool{true, false} {
		if n, err := desk.UnblockAll("root", q, time.Hour, "list error", count); n != 30 || err != nil {
			t.Fatalf("%d, %v", n, err)
		}
		if drops(d, "198.18.0.7") != count {
			t.Errorf("after counting %v: it is blocked %v", count, !count)
		}
	}
	if !drops(d, "198.18.1.7") || !drops(d, "198.18.2.7") {
		t.Error("others were let in too")
	}
	if n, err := desk.UnblockAll("root", q, time.Hour, "", false); n != 0 || err != nil {
		t.Errorf("again: %d, %v", n, err)
	}
	if n, err := desk.UnblockAll("root", block.Query{}, time.Hour, "", false); n != 30 || err != nil || d.Table.Count(now).Blocks != 0 {
		t.Errorf("all: %d, %v", n, err)
	}
	if _, err := desk.Allow("root", netip.MustParsePrefix("198.18.9.0/24"), 0, true, ""); err != nil {
		t.Errorf("no room for an allow afterwards: %v", err)
	}
}

// BenchmarkUnblockAll ends a hundred thousand blocks, also on disk.
func BenchmarkUnblockAll(b *testing.B) {
	for i := range b.N {
		b.StopTimer()
		_, r, _ := resolvetest.Serve(b)
		d := namedDaemon(b, r)
		d.blockMany(b, 100_000, fmt.Sprintf("%d.0.0.0", 11+i%100), block.Dictionary, time.Now())
		desk := api.New(d.Office, nil, nil)
		b.StartTimer()
		if n, err := desk.UnblockAll("root", block.Query{}, time.Hour, "", false); n != 100_000 || err != nil {
			b.Fatal(n, err)
		}
	}
}
