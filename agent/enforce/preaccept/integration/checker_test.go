package integration_test

import (
	"context"
	"encoding/binary"
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/daemon/wiring"
	"github.com/mxshield/mxshield/agent/enforce/preaccept"
	"github.com/mxshield/mxshield/agent/lib/resolve/resolvetest"
	"github.com/mxshield/mxshield/bpf"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// The SYNs of two new sources are held. The source that is listed in the DNSBL is blocked, and the other is admitted.
// After an unblock, the listed source is no longer held.
func TestListedSourceIsBlockedBeforeAccept(t *testing.T) {
	agenttest.NewNetns(t)
	dir := agenttest.MountBPFFS(t)
	send := agenttest.Veth(t, "eth0")
	agenttest.LinkUp(t, "eth0")

	server, resolver, _ := resolvetest.Serve(t)
	server.Set("2.0.0.127.bl.example.net.", "A", "127.0.0.2")
	server.Set("1.0.18.198.bl.example.net.", "A", "127.0.0.3")
	list, err := dnsbl.ParseSite("bl.example.net=127.0.0.[2..11]")
	if err != nil {
		t.Fatal(err)
	}
	lists := []dnsbl.List{list}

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

	agent := agenttest.New(t, agenttest.Resolver(resolver), func(o *wiring.Options) {
		o.Shield = shield
		c := &o.Config.DNS
		c.Lists = lists
		c.DetectLists = false
		c.BeforeAccept = true
		c.BeforeAcceptPoints = 30
	})
	if err := agent.Attachment.Attach(); err != nil {
		t.Fatal(err)
	}

	agenttest.Go(t, agent.Preaccept.Run, func(ctx context.Context) { _ = agent.DNSLists.Run(ctx, agent.Driver.Submit) })
	stats := func() control.PreAcceptStatus {
		var s control.Status
		agent.Preaccept.Status(&s, map[string]string{})
		return *s.Hold
	}
	agenttest.Eventually(t, "new clients are delayed", func() bool { return stats().IPv4 })

	// Only the listed one of two new sources is blocked.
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
	if !agent.Drops("198.18.0.1") {
		t.Error("the listed client is not blocked, want a block")
	}
	if agent.Drops("198.18.0.2") {
		t.Error("the client that is not listed is blocked, want no block")
	}

	prefix := netip.PrefixFrom(listed, 32)
	why, err := agent.Server.Why(prefix)
	if err != nil {
		t.Fatalf("Why(%s): %v", prefix, err)
	}
	if want := "before its first connection was accepted"; !strings.Contains(why.Before, want) {
		t.Errorf("Why(%s).Before = %q, want %q in it", prefix, why.Before, want)
	}

	// After an unblock, its SYN is not held. The BPF program would report it before that of the third client.
	if _, err := agent.Server.Unblock("root", []netip.Prefix{prefix}, time.Hour, ""); err != nil {
		t.Fatal(err)
	}
	for _, a := range []netip.Addr{listed, netip.MustParseAddr("198.18.0.3")} {
		if err := send(synFrame(a)); err != nil {
			t.Fatal(err)
		}
	}
	agenttest.Eventually(t, "the third client was looked up", func() bool { return stats().Clean == 2 })
	if got := stats().Held; got != 3 {
		t.Errorf("after the unblock, %d SYNs have been held, want 3", got)
	}
	if agent.Drops("198.18.0.1") {
		t.Error("after the unblock, the listed client is blocked, want no block")
	}
}

// synFrame returns a SYN to port 25.
func synFrame(from netip.Addr) []byte {
	frame := make([]byte, 14+20+20)
	binary.BigEndian.PutUint16(frame[12:], 0x0800) // IPv4

	ip := frame[14:34]
	ip[0] = 0x45                           // version and header length
	binary.BigEndian.PutUint16(ip[2:], 40) // total length
	ip[8] = 64                             // TTL
	ip[9] = 6                              // TCP
	copy(ip[12:], from.AsSlice())
	copy(ip[16:], []byte{198, 18, 9, 9})

	tcp := frame[34:]
	binary.BigEndian.PutUint16(tcp, 40000)
	binary.BigEndian.PutUint16(tcp[2:], 25)
	tcp[12] = 5 << 4 // header length
	tcp[13] = 0x02   // SYN
	return frame
}
