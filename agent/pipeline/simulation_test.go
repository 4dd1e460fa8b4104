package pipeline_test

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/daemon/wiring"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// These are the clients of most simulations.
const (
	clientIP = "198.18.7.1"
	otherIP  = "198.18.8.1"
)

var (
	clientAddr   = netip.MustParseAddr(clientIP)
	clientPrefix = netip.PrefixFrom(clientAddr, 32)
)

// A simulation is an agent in a synctest bubble, with a DNS server in memory.
type simulation struct {
	*agenttest.Agent
	t        *testing.T
	dns      *memoryDNS
	log      agenttest.LogBuffer
	observer recorder
}

// simulate calls f with a new agent in simulated time. It marks the test as parallel.
func simulate(t *testing.T, f func(*testing.T, *simulation), options ...agenttest.Option) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)))
		s := &simulation{t: t, dns: newMemoryDNS()}
		connect := func(o *wiring.Options) {
			o.Log = slog.New(slog.NewTextHandler(&s.log, nil))
			o.Warnings = health.NewWarnings(o.Log)
			o.Resolver = s.dns.newResolver(t)
		}
		s.Agent = agenttest.New(t, append([]agenttest.Option{connect}, options...)...)
		s.Driver.SetObserver(&s.observer)

		f(t, s)
		wantEqual(t, "the recovered panics", s.Panics.Counts(), nil)
	})
}

// restart saves the state and replaces the agent. The new one follows the same logs.
func (s *simulation) restart() {
	s.t.Helper()
	s.Commit(s.t)
	logs := s.Config.Logs
	s.Agent = s.Restart(s.t, agenttest.Config(func(c *config.Config) { c.Logs = logs }))
	s.Driver.SetObserver(&s.observer)
}

// attack makes a client try enough unknown recipients for a block.
func (s *simulation) attack(client string) { s.ProcessDictionaryAttack(client, 40) }

// connect logs a connection of each client, and leaves time for its lookups.
func (s *simulation) connect(clients ...string) {
	for _, client := range clients {
		s.ProcessSMTPD("connect from unknown[" + client + "]")
	}
	advance(5 * time.Second)
}

// process processes text as one batch of the configured log.
func (s *simulation) process(text string) {
	batch := lastBatch(s.Inputs.All[0].ID(), strings.TrimSuffix(text, "\n"))
	batch.Checkpoint = []byte("1")
	s.Pipeline.Process(&batch)
}

// run starts Pipeline.Run and returns its channel.
func (s *simulation) run() chan<- stream.Batch {
	lines := make(chan stream.Batch)
	agenttest.Go(s.t, func(ctx context.Context) { s.Pipeline.Run(ctx, lines, nil) })
	return lines
}

// apply adds an entry of this node to the block table.
func (s *simulation) apply(e block.Entry) {
	s.t.Helper()
	_, err := s.Table.Apply(e, time.Now())
	must(s.t, err)
}

// receive adds an entry of the peer mx2, as replication does.
func (s *simulation) receive(e block.Entry) {
	s.t.Helper()
	result, err := block.New(block.Options{Origin: "mx2"}).Apply(e, time.Now())
	must(s.t, err)
	_, err = s.Table.Merge(result.Entry, time.Now())
	must(s.t, err)
	s.Driver.Submit(engine.PeerEntries{result.Entry})
}

// status returns the parts of the agent's status that this package supplies, and the warnings by key.
func (s *simulation) status() (control.Status, map[string]string) {
	status := control.Status{Now: time.Now()}
	warnings := map[string]string{}
	maps.Copy(warnings, s.Warnings.All())
	s.Driver.Status(&status, warnings)
	s.Pipeline.Status(&status, warnings)
	s.DNSLists.Status(&status, warnings)
	s.Pipeline.MTARejectStatus(&status, warnings)
	return status, warnings
}

// wantWarnings checks that the status has one warning for each of parts, and no other.
func (s *simulation) wantWarnings(parts ...string) {
	s.t.Helper()
	_, warnings := s.status()
	if len(warnings) != len(parts) {
		s.t.Errorf("the warnings are %q, want %d", warnings, len(parts))
	}
	logtest.WantContains(s.t, "the warnings", fmt.Sprint(warnings), parts...)
}

// wantLogged checks how often the agent has logged text.
func (s *simulation) wantLogged(text string, want int) {
	s.t.Helper()
	if got := strings.Count(s.log.String(), text); got != want {
		s.t.Errorf("%q was logged %d times, want %d:\n%s", text, got, want, s.log.String())
	}
}

// count returns the number of events of one kind in the score of clientIP.
func (s *simulation) count(kind maillog.Kind) int {
	status, _ := s.LookupScore(clientAddr, time.Now())
	return int(status.Evidence.Counts[kind])
}

// advance lets simulated time pass, and waits until the agent is idle.
func advance(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// logText returns a syslog line of the given age for each message.
func logText(age time.Duration, messages ...string) string {
	header := time.Now().Add(-age).Format(time.RFC3339) + " mx "
	return header + strings.Join(messages, "\n"+header) + "\n"
}

// These are messages about clientIP, for logText.
const (
	connected       = "postfix/smtpd[7]: connect from unknown[" + clientIP + "]"
	messageReceived = "postfix/smtpd[7]: 4AB001: client=unknown[" + clientIP + "]"
	messageQueued   = "postfix/qmgr[8]: 4AB001: from=<s@example.net>, size=9, nrcpt=1 (queue active)"
	messageStored   = "postfix/virtual[9]: 4AB001: to=<r@example.org>, relay=virtual, " + sentStatus
)

// newBlock returns a block for three days.
func newBlock(p netip.Prefix, cause block.Cause) block.Entry {
	until := time.Now().Add(3 * oneDay)
	return block.Entry{Prefix: p, Kind: block.Block, Cause: cause, Scope: cause.Scope(), Until: until}
}

// A recorder is an Observer that records its notifications.
type recorder struct {
	mu     sync.Mutex
	lines  int
	events []maillog.Event
	sent   []maillog.Outgoing
	calls  []string // names of the methods other than OnLine
}

func (r *recorder) OnLine(parser *maillog.Parser, e *maillog.Event, _ *engine.Clock) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lines++
	if e != nil {
		r.events = append(r.events, *e)
	}
	var out maillog.Outgoing
	if parser.Outgoing(&out) {
		r.sent = append(r.sent, out)
	}
}

func (r *recorder) OnBlock(*engine.Decision, time.Time)    { r.add("OnBlock") }
func (r *recorder) OnExempt()                              { r.add("OnExempt") }
func (r *recorder) OnLift()                                { r.add("OnLift") }
func (r *recorder) OnReset([]netip.Prefix)                 { r.add("OnReset") }
func (r *recorder) OnCase(*control.AccountCase, time.Time) { r.add("OnCase") }
func (r *recorder) OnPeerUnblock(*block.Entry)             { r.add("OnPeerUnblock") }
func (r *recorder) OnPeerSelfServiceLift(*block.Entry)     { r.add("OnPeerSelfServiceLift") }

func (r *recorder) add(call string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.calls = append(r.calls, call)
}

// kinds returns the kinds of the events so far.
func (r *recorder) kinds() (kinds []maillog.Kind) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, e := range r.events {
		kinds = append(kinds, e.Kind)
	}
	return kinds
}

func wantEqual[T any](t *testing.T, what string, got, want T) {
	t.Helper()
	if diff := cmp.Diff(want, got, cmpopts.EquateEmpty()); diff != "" {
		t.Errorf("%s: mismatch (-want +got):\n%s", what, diff)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
