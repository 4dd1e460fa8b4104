package dnsbltest

import (
	"context"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rogpeppe/go-internal/txtar"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestMain(m *testing.M) {
	runtime.GOMAXPROCS(1) // the simulation runs one goroutine at a time, and switching threads would only slow it down
	m.Run()
}

// A host is a running agent with a simulated mail server, DNSBL and packet filter.
type host struct {
	setup
	t        *testing.T
	agent    *agenttest.Agent
	dnsbl    *dnsbl
	sections map[string]string // of the server's files in testdata
	lines    chan stream.Batch
	lastPort uint16
}

// startHost returns a host that has had some legitimate mail. It must be called in a synctest bubble.
func startHost(t *testing.T, s setup) *host {
	h := &host{
		setup:    s,
		t:        t,
		dnsbl:    newDNSBL(s.setting.zone),
		sections: map[string]string{},
		lines:    make(chan stream.Batch),
		lastPort: 10_000,
	}
	for _, name := range s.server.files {
		archive, err := txtar.ParseFile(filepath.Join("testdata", name+".txtar"))
		must(t, err)
		for _, file := range archive.Files {
			h.sections[file.Name] = strings.ReplaceAll(string(file.Data), "$zone", s.setting.zone)
		}
	}

	h.installPostconf()
	h.startAgent()
	h.wait(time.Minute)

	for i := range byte(12) {
		h.deliver(netip.AddrFrom4([4]byte{198, 19, i, 1}))
	}
	if s.hasUsers {
		h.log("login", h.newSession(&client{addr: netip.MustParseAddr("203.0.113.10")}), 1)
	}
	return h
}

// installPostconf hides the machine's own mail server from the agent, and shows it the settings of a Postfix.
func (h *host) installPostconf() {
	if !h.server.isPostfix() {
		h.t.Setenv("PATH", "")
		return
	}

	mainCF := h.sections["main.cf"]
	if h.defers {
		mainCF += h.sections["main.cf to defer"]
	}

	dir, err := filepath.Abs("testdata")
	must(h.t, err)
	h.t.Setenv("PATH", dir)
	h.t.Setenv("MAIN_CF", mainCF)
	h.t.Setenv("MASTER_CF", h.sections["master.cf"])
}

// startAgent constructs the agent, and runs its tasks that process lines or query the DNS about clients.
func (h *host) startAgent() {
	t := h.t
	keyFile := filepath.Join(t.TempDir(), "key")
	must(t, os.WriteFile(keyFile, []byte(accessKey+"\n"), 0o600))
	parsed, err := config.Parse("config", []byte(strings.ReplaceAll(h.setting.config, "KEYFILE", keyFile)))
	must(t, err)

	resolver, err := resolve.New(resolve.Options{
		Servers: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:53")},
		Dial:    h.dnsbl.dial,
	})
	must(t, err)
	t.Cleanup(resolver.Close)

	h.agent = agenttest.New(t, agenttest.Resolver(resolver), agenttest.Config(func(cfg *config.Config) {
		parsed.StatePath = cfg.StatePath
		parsed.Socket = cfg.Socket
		parsed.Logs = cfg.Logs
		*cfg = *parsed
	}))

	agenttest.Go(t, func(ctx context.Context) { h.agent.Pipeline.Run(ctx, h.lines, nil) })
	for _, task := range h.agent.Core.Tasks(nil, nil) {
		if !strings.Contains(task.Name, "DNSBL") && !strings.Contains(task.Name, "PTR") {
			continue
		}
		agenttest.Go(t, func(ctx context.Context) {
			if err := task.Run(ctx); err != nil && ctx.Err() == nil {
				t.Errorf("task %q: %v", task.Name, err)
			}
		})
	}
}

// wait lets time pass, and then does the daemon's periodic work.
func (h *host) wait(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()

	if d >= time.Second {
		h.agent.Table.Expire(time.Now())
		h.agent.Driver.Submit(engine.Tick{})
	}
}

func (h *host) decision(a netip.Addr) block.Decision {
	return h.agent.Table.Decide(netip.PrefixFrom(a, a.BitLen()), time.Now())
}

func (h *host) blocks(a netip.Addr) bool { return h.decision(a).Drop }

// open reports whether a connection passes the filter, because its client is not blocked or gets a trial.
func (h *host) open(s session) bool {
	if !h.blocks(s.addr) {
		return true
	}

	attempt := engine.Attempt{Connection: connectionOf(s)}
	var effects engine.Effects
	h.agent.Engine.Step(&engine.Clock{Now: time.Now()}, attempt, &effects)
	hasOffer := slices.ContainsFunc(effects.Trials.Offers, func(o trials.Offer) bool { return o.Count > 0 })
	if !hasOffer && len(effects.Trials.Grants) == 0 {
		return false
	}

	attempt.IsOpen = true // the client has retransmitted its SYN
	h.agent.Driver.Submit(attempt)
	return true
}

func (h *host) close(s session) { h.agent.Driver.Submit(engine.ConnectionsEnded{connectionOf(s)}) }

func connectionOf(s session) trials.Connection {
	return trials.Connection{Peer: netip.AddrPortFrom(s.addr, s.port), Port: 25, Service: maillog.ServiceMX}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
