package wiring

import (
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/health/healthtest"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/pipeline"
	"github.com/mxshield/mxshield/gossip"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func eventually(t *testing.T, what string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !ok(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("timed out waiting until " + what)
		}
	}
}

// unchanged is an edit function for newCore and newBase that leaves the config as it is.
func unchanged(*config.Config) {}

func newCore(t *testing.T, name string, edit func(*config.Config)) *Core {
	t.Helper()
	c, err := NewCore(t.Context(), newBase(t, name, edit), nil)
	must(t, err)
	return c
}

// newBase returns a cluster node in dry-run mode that reads mail.log in its own directory.
func newBase(t *testing.T, name string, edit func(*config.Config)) *Base {
	t.Helper()
	return newBaseWithLog(t, healthtest.Logger(t), name, edit)
}

// ignorePanics is the log of a node in which a test causes panics on purpose.
var ignorePanics = slog.New(slog.DiscardHandler)

// newBaseWithLog is like newBase, with the given log for the agent.
func newBaseWithLog(t *testing.T, log *slog.Logger, name string, edit func(*config.Config)) *Base {
	t.Helper()
	dir := t.TempDir()

	cfg := config.Default()
	cfg.DNSAllows = nil
	cfg.StatePath = filepath.Join(dir, "state.db")
	cfg.Socket = filepath.Join(dir, "sock")
	cfg.Logs.Inputs = []config.Log{{File: filepath.Join(dir, "mail.log")}}
	cfg.Cluster = &config.Cluster{Name: name, Bind: "127.0.0.71:0", KeyFile: filepath.Join(dir, "key")}
	must(t, os.WriteFile(cfg.Logs.Inputs[0].File, nil, 0o600))
	must(t, os.WriteFile(cfg.Cluster.KeyFile, []byte("AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA=\n"), 0o600))
	edit(cfg)

	unreachable := netip.MustParseAddrPort("127.0.0.1:1")
	resolver, err := resolve.New(resolve.Options{Servers: []netip.AddrPort{unreachable}})
	must(t, err)
	base, err := NewBase(Options{
		Config:   cfg,
		Node:     name,
		Log:      log,
		Warnings: health.NewWarnings(log),
		Panics:   health.NewPanics(log),
		Resolver: resolver,
		Querier:  resolver,
	})
	must(t, err)
	t.Cleanup(func() { base.State.Close() })
	return base
}

// startTasks runs tasks until the test ends.
func startTasks(t *testing.T, tasks []Task) {
	var all sync.WaitGroup
	for _, task := range tasks {
		all.Go(func() {
			if err := task.Run(t.Context()); err != nil && t.Context().Err() == nil {
				t.Errorf("task %s: %v", task.Name, err)
			}
		})
	}
	t.Cleanup(all.Wait)
}

// attackLines is the number of lines that logDictionaryAttack writes, well above the ten that cause a block.
const attackLines = 30

// logDictionaryAttack appends a dictionary attack from addr to the log of c.
func logDictionaryAttack(t *testing.T, c *Core, addr string) {
	f, err := os.OpenFile(c.Config.Logs.Inputs[0].File, os.O_APPEND|os.O_WRONLY, 0)
	must(t, err)
	for i := range attackLines {
		fmt.Fprintf(f, "%s mx postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 <x%d@example.org>: "+
			"Recipient address rejected: User unknown in virtual mailbox table; "+
			"from=<s@example.net> to=<x%[3]d@example.org> proto=ESMTP helo=<h>\n",
			time.Now().UTC().Format("2006-01-02T15:04:05.000000Z"), addr, i)
	}
	must(t, f.Close())
}

func awaitBlock(t *testing.T, c *Core, addr string) {
	t.Helper()
	eventually(t, c.Node+" blocks "+addr, func() bool {
		return c.Table.Decide(netip.MustParsePrefix(addr+"/32"), time.Now()).Drop
	})
}

// startPeer starts a second node without operator features, which joins first.
func startPeer(t *testing.T, first *Core) *Core {
	var conn *gossip.Cluster
	eventually(t, "the first node is up", func() bool {
		conn, _ = first.Cluster.Gossip()
		return conn != nil
	})

	c := newCore(t, "mx2", func(cfg *config.Config) {
		cfg.Cluster.Bind = "127.0.0.72:0"
		cfg.Cluster.Peers = []string{conn.Addr().String()}
	})
	c.Resume(t.Context())
	startTasks(t, c.Tasks(nil, nil))
	return c
}

func TestAgentBlocksAndGossipsWithoutOperatorFeatures(t *testing.T) {
	t.Parallel()
	first := newCore(t, "mx1", unchanged)
	first.Resume(t.Context())
	startTasks(t, first.Tasks(nil, nil))
	second := startPeer(t, first)

	logDictionaryAttack(t, first, "198.18.0.1")
	awaitBlock(t, first, "198.18.0.1")
	awaitBlock(t, second, "198.18.0.1")
}

// A panickingObserver has a nil Observer, so each of its methods panics.
type panickingObserver struct{ pipeline.Observer }

// The observer and three writers of state records panic on every call. The node must still block, replicate and save.
func TestPanickingCallbacksDoNotStopTheCore(t *testing.T) {
	t.Parallel()
	c, err := NewCore(t.Context(), newBaseWithLog(t, ignorePanics, "mx1", unchanged), panickingObserver{})
	must(t, err)

	c.State.Register("a", func() ([]byte, bool) { panic("injected") })
	c.State.Register("b", func() ([]byte, bool) { panic("injected") })
	c.State.RegisterMany(func(func(string, []byte)) { panic("injected") })

	c.Resume(t.Context())
	startTasks(t, c.Tasks(nil, nil))
	peer := startPeer(t, c)

	// Each node blocks an attacker, and receives the block of the other.
	logDictionaryAttack(t, c, "198.18.0.1")
	logDictionaryAttack(t, peer, "198.18.1.1")
	awaitBlock(t, peer, "198.18.0.1")
	awaitBlock(t, c, "198.18.1.1")

	// A new node loads both blocks from a copy of the state file.
	must(t, c.State.Commit())
	state, err := os.ReadFile(c.Config.StatePath)
	must(t, err)
	next := newCore(t, "mx1", func(cfg *config.Config) { must(t, os.WriteFile(cfg.StatePath, state, 0o600)) })
	if n := next.Table.Count(time.Now()).Blocks; n != 2 {
		t.Errorf("the state file has %d blocks, want 2", n)
	}

	// The block may precede the last lines of the attack.
	eventually(t, "a panic of the observer is recovered for each line", func() bool {
		return c.Panics.Counts()["notification"] >= attackLines
	})
	panics := c.Panics.Counts()
	if got := panics["state record"]; got < 3 {
		t.Errorf("%d panics in state records were recovered, want at least 3", got)
	}
	if got := panics["log line"]; got != 0 {
		t.Errorf("%d panics have interrupted a log line, want none", got)
	}
}
