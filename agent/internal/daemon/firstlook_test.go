package daemon

import (
	"context"
	"encoding/binary"
	"log/slog"
	"net/netip"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/enforce/preaccept"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve/resolvetest"
	"github.com/mxshield/mxshield/agent/internal/ops/api"
	"github.com/mxshield/mxshield/agent/internal/ops/dispatch"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
	"github.com/mxshield/mxshield/bpf"
)

// TestFirstLook: two new sources connect, and the kernel holds both. The list has one of them, which is blocked. The other one
// is let in. A source that is unblocked is let in too.
func TestFirstLook(t *testing.T) {
	ownNetwork(t)
	dir := bpfFolder(t)
	send := veth(t, "eth0")
	linkUp(t, "eth0")
	n, r, _ := resolvetest.Serve(t)
	n.Set("2.0.0.127.bl.example.net.", "A", "127.0.0.2")
	n.Set("1.0.18.198.bl.example.net.", "A", "127.0.0.3")
	l, err := dnslist.ParseSite("bl.example.net=127.0.0.[2..11]")
	if err != nil {
		t.Fatal(err)
	}
	cfg := config.Default()
	cfg.Senders, cfg.State, cfg.DNS.Lists, cfg.DNS.BeforeAccept, cfg.DNS.BeforeFrom = nil, filepath.Join(t.TempDir(), "state.db"), []dnslist.List{l}, true, 30
	log := slog.New(slog.DiscardHandler)
	shield, err := bpf.Open(bpf.Options{
		Pins: dir + "/pins", Interfaces: []string{"eth0"}, Attach: bpf.Auto, MXPorts: cfg.MXPorts, MaxExact: 1024, MaxCIDRs: 1024,
		Hold: true, HoldBudget: preaccept.HoldBudget(cfg.DNS.Lists), Log: log,
	})
	if err != nil {
		t.Skip("skipped:", err)
	}
	t.Cleanup(shield.Close)

	d := &agent{dispatch.Join(pipeline.New(cfg, "test", shield, nil, log, health.NewWarnings(log)))}
	if _, err := d.OpenState(); err != nil {
		t.Fatal(err)
	}
	defer d.Keeper.Store.Close()
	if err = d.OpenCluster(nil); err != nil {
		t.Fatal(err)
	}
	d.Resolver = r
	d.OpenNeverBlock()
	d.Lists = pipeline.NewDNSLists(d.Pipeline, r)
	d.Judges = d.NewJudge()
	first := d.NewFirstLook()
	if err := d.Power.Attach(); err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	var all sync.WaitGroup
	defer func() { stop(); all.Wait() }()
	all.Go(func() { _ = d.Lists.Engine.Run(ctx) })
	all.Go(func() { first.Run(ctx) })
	stats := func() control.Hold {
		var s control.Status
		first.Status(&s, map[string]string{})
		return *s.Hold
	}
	eventually(t, "new sources are held", func() bool { return stats().IPv4 })

	listed, clean := netip.MustParseAddr("198.18.0.1"), netip.MustParseAddr("198.18.0.2")
	for _, a := range []netip.Addr{listed, clean} {
		if err := send(knock(a)); err != nil {
			t.Fatal(err)
		}
	}
	eventually(t, "both were asked about", func() bool { s := stats(); return s.Listed == 1 && s.Clean == 1 })
	if !drops(d, "198.18.0.1") || drops(d, "198.18.0.2") {
		t.Errorf("listed: blocked %t, clean: blocked %t", drops(d, "198.18.0.1"), drops(d, "198.18.0.2"))
	}
	desk := api.New(d.Office, first, nil)
	if w, err := desk.Why(netip.PrefixFrom(listed, 32)); err != nil || !strings.Contains(w.Before, "before its first connection was accepted") {
		t.Errorf("why: %v %q", err, w.Before)
	}
	if _, err := desk.Unblock("root", []netip.Prefix{netip.PrefixFrom(listed, 32)}, time.Hour, ""); err != nil {
		t.Fatal(err)
	}
	for _, a := range []netip.Addr{listed, netip.MustParseAddr("198.18.0.3")} { // the kernel reports them in this order
		if err := send(knock(a)); err != nil {
			t.Fatal(err)
		}
	}
	eventually(t, "the third one was asked about", func() bool { return stats().Clean == 2 })
	if s := stats(); s.Held != 3 || drops(d, "198.18.0.1") {
		t.Errorf("after unblock: held %d, blocked %t", s.Held, drops(d, "198.18.0.1"))
	}
}

// knock returns a SYN to port 25.
func knock(from netip.Addr) []byte {
	b := make([]byte, 14+20+20)
	b[12], b[13] = 0x08, 0x00 // IPv4
	ip, tcp := b[14:34], b[34:]
	ip[0], ip[8], ip[9] = 0x45, 64, 6
	binary.BigEndian.PutUint16(ip[2:], 40)
	copy(ip[12:], from.AsSlice())
	copy(ip[16:], []byte{198, 18, 9, 9})
	binary.BigEndian.PutUint16(tcp, 40000)
	binary.BigEndian.PutUint16(tcp[2:], 25)
	tcp[12], tcp[13] = 5<<4, 0x02
	return b
}
