package pipeline

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/logs/inputs"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
	"github.com/mxshield/mxshield/gossip"
)

// startAlone starts a host without a desk, as a dry run. It knows the peer, if there is one, and reads mail.log in its folder.
func startAlone(t *testing.T, name, bind, peer string) (d *Pipeline, logFile string) {
	t.Helper()
	dir := t.TempDir()
	logFile = filepath.Join(dir, "mail.log")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(os.WriteFile(logFile, nil, 0o600))
	key := filepath.Join(dir, "key")
	must(os.WriteFile(key, []byte("AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA=\n"), 0o600))
	cfg := config.Default()
	cfg.Senders, cfg.State, cfg.Logs = nil, filepath.Join(dir, "state.db"), []config.Log{{File: logFile}}
	cfg.Cluster = &config.Cluster{Name: name, Bind: bind, KeyFile: key}
	if peer != "" {
		cfg.Cluster.Peers = []string{peer}
	}
	log := slog.New(slog.DiscardHandler)
	d = New(cfg, name, nil, nil, log, health.NewWarnings(log))
	marks, err := d.OpenState()
	must(err)
	must(d.OpenCluster(nil))
	d.Resolver, err = resolve.New(resolve.Options{Servers: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:1")}})
	must(err)
	d.OpenNeverBlock()
	d.Lists, d.Refusals = NewDNSLists(d, nil), NewRefusals(d, nil)
	d.Judges = d.NewJudge()
	d.Inputs = inputs.New(cfg, nil, log, d.Alarms)
	d.Inputs.Open(t.Context(), marks, 0)
	d.NewParser()

	ctx, stop := context.WithCancel(t.Context())
	var all sync.WaitGroup
	lines := make(chan tail.Batch)
	all.Go(func() { _ = d.Inputs.All[0].Run(ctx, nil, lines) })
	all.Go(func() { _ = d.Cluster.KeepMember(ctx, nil) })
	all.Go(func() { d.ReadLines(ctx, lines) })
	all.Go(func() { d.Cluster.Beat(ctx) })
	all.Go(func() { d.Cluster.JudgeWaiting(ctx) })
	t.Cleanup(func() { stop(); all.Wait(); d.Resolver.Close(); d.Keeper.Store.Close() })
	return d, logFile
}

// TestWithoutDesk: the shield reads the log, blocks, and shares the block, although nobody is there who could answer, tell or be told.
func TestWithoutDesk(t *testing.T) {
	first, logFile := startAlone(t, "mx1", "127.0.0.71:0", "")
	var at *gossip.Cluster
	eventually := func(what string, ok func() bool) {
		t.Helper()
		for end := time.Now().Add(time.Minute); !ok(); time.Sleep(10 * time.Millisecond) {
			if time.Now().After(end) {
				t.Fatal("waited in vain until " + what)
			}
		}
	}
	eventually("the first host is up", func() bool { at, _ = first.Cluster.Gossip(); return at != nil })
	second, _ := startAlone(t, "mx2", "127.0.0.72:0", at.Addr().String())
	f, err := os.OpenFile(logFile, os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	for i := range 30 {
		fmt.Fprintf(f, "%s mx postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[198.18.0.1]: 550 5.1.1 <x%d@example.org>: Recipient address rejected: User unknown in virtual mailbox table; from=<s@example.net> to=<x%d@example.org> proto=ESMTP helo=<h>\n",
			time.Now().UTC().Format("2006-01-02T15:04:05.000000Z"), i, i)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	for name, host := range map[string]*Pipeline{"mx1": first, "mx2": second} {
		eventually(name+" blocks the attacker", func() bool {
			return host.Table.Decide(netip.MustParsePrefix("198.18.0.1/32"), time.Now()).Drop
		})
	}
}
