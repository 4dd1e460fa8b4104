package preaccept_test

import (
	"context"
	"encoding/binary"
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/config/dnsbl"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/daemon/wiring"
	"github.com/mxshield/mxshield/agent/internal/enforce/preaccept"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve/resolvetest"
	"github.com/mxshield/mxshield/bpf"
)

// The SYNs of two new sources are held. The source that is listed in the DNSBL is blocked, and the other is admitted.
// After an unblock, the listed source is no longer held.
func TestListedSourceIsBlockedBeforeAccept(t *testing.T) {
	agenttest.NewNetns(t)
	dir := agenttest.MountBPFFS(t)
	send := agenttest.Veth(t, "eth0")
	agenttest.LinkUp(t, "eth0")
	n, r, _ := resolvetest.Serve(t)
	n.Set("2.0.0.127.bl.example.net.", "A", "127.0.0.2")
	n.Set("1.0.18.198.bl.example.net.", "A", "127.0.0.3")
	l, err := dnsbl.ParseSite("bl.example.net=127.0.0.[2..11]")
	if err != nil {
		t.Fatal(err)
	}
	lists := []dnsbl.List{l}
	log := slog.New(slog.DiscardHandler)
	shield, err := bpf.Open(bpf.Options{
		Pins:       dir + "/pins",
		Interfaces: []string{"eth0"},
		Attach:     bpf.Auto,
		MXPorts:    config.Default().Ports.MX,
		MaxExact:   1024,
		MaxCIDRs:   1024,
		Hold:       true,
		HoldBudget: preaccept.HoldBudget(lists),
		Log:        log,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(shield.Close)

	d := agenttest.New(t, agenttest.Resolver(r), func(o *wiring.Options) {
		o.Shield = shield
		c := &o.Config.DNS
		c.Lists = lists
		c.DetectLists = false
		c.BeforeAccept = true
		c.BeforeAcceptPoints = 30
	})
	if err := d.Attachment.Attach(); err != nil {
		t.Fatal(err)
	}
	agenttest.Go(t, d.Preaccept.Run, func(ctx context.Context) { _ = d.DNSLists.Run(ctx, d.Driver.Submit) })
	stats := func() control.PreAcceptStatus {
		var s control.Status
		d.Preaccept.Status(&s, map[string]string{})
		return *s.Hold
	}
	agenttest.Eventually(t, "new clients are delayed", func() bool { return stats().IPv4 })

	listed := netip.MustParseAddr("198.18.0.1")
	clean := netip.MustParseAddr("198.18.0.2")
	for _, a := range []netip.Addr{listed, clean} {
		if err := send(synFrame(a)); err != nil {
			t.Fatal(err)
		}
	}
	agenttest.Eventually(t, "both clients were looked up", func() bool {
		s := stats()
		return s.Listed == 1 && s.Clean == 1
	})
	if !d.Drops("198.18.0.1") || d.Drops("198.18.0.2") {
		t.Errorf("listed: blocked %t, clean: blocked %t", d.Drops("198.18.0.1"), d.Drops("198.18.0.2"))
	}
	if w, err := d.Server.Why(netip.PrefixFrom(listed, 32)); err != nil || !strings.Contains(w.Before, "before its first connection was accepted") {
		t.Errorf("why: %v %q", err, w.Before)
	}
	if _, err := d.Server.Unblock("root", []netip.Prefix{netip.PrefixFrom(listed, 32)}, time.Hour, ""); err != nil {
		t.Fatal(err)
	}
	for _, a := range []netip.Addr{listed, netip.MustParseAddr("198.18.0.3")} { // the BPF program reports the SYNs in this order
		if err := send(synFrame(a)); err != nil {
			t.Fatal(err)
		}
	}
	agenttest.Eventually(t, "the third client was looked up", func() bool { return stats().Clean == 2 })
	if s := stats(); s.Held != 3 || d.Drops("198.18.0.1") {
		t.Errorf("after unblock: held %d, blocked %t", s.Held, d.Drops("198.18.0.1"))
	}
}

// synFrame returns a SYN to port 25.
func synFrame(from netip.Addr) []byte {
	b := make([]byte, 14+20+20)
	b[12], b[13] = 0x08, 0x00 // IPv4
	ip := b[14:34]
	tcp := b[34:]
	ip[0], ip[8], ip[9] = 0x45, 64, 6
	binary.BigEndian.PutUint16(ip[2:], 40)
	copy(ip[12:], from.AsSlice())
	copy(ip[16:], []byte{198, 18, 9, 9})
	binary.BigEndian.PutUint16(tcp, 40000)
	binary.BigEndian.PutUint16(tcp[2:], 25)
	tcp[12], tcp[13] = 5<<4, 0x02
	return b
}
