package web

import (
	"context"
	"log/slog"
	"math"
	"net/http"
	"net/netip"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// xssPayload is attacker input with HTML, a bidirectional override and a terminal escape sequence.
const xssPayload = `</code><script>document.title="owned"</script><img src=x onerror='document.title="owned"'>` + "\u202e\x1b[31m"

// fakeAgent implements control.Agent with a block table and canned data.
type fakeAgent struct {
	control.Agent // nil; the tests call only the overridden methods
	table         *block.Table

	mu      sync.Mutex // guards the fields below
	history []control.Audit
	off     *control.Off
}

var (
	attackerPrefix = netip.MustParsePrefix("198.18.0.1/32")
	phonePrefix    = netip.MustParsePrefix("2001:db8:1:2::/64")
)

func newFakeAgent(t *testing.T) *fakeAgent {
	a := &fakeAgent{table: block.New(block.Options{Origin: "mx1"})}
	now := time.Now()
	for p, cause := range map[netip.Prefix]block.Cause{attackerPrefix: block.Dictionary, phonePrefix: block.AuthBrute, netip.MustParsePrefix("198.18.7.0/24"): block.DNSBL} {
		e := block.Entry{
			Prefix: p,
			Kind:   block.Block,
			Cause:  cause,
			Scope:  cause.Scope(),
			Until:  now.Add(71 * time.Hour),
			Hits:   12,
		}
		if _, err := a.table.Apply(e, now.Add(-time.Hour)); err != nil {
			t.Fatal(err)
		}
	}
	return a
}

func (a *fakeAgent) Status() control.Status {
	a.mu.Lock()
	defer a.mu.Unlock()
	return control.Status{
		Node:     "mx1",
		Blocks:   a.table.Count(time.Now()),
		Off:      a.off,
		Warnings: []string{"the log " + xssPayload + " does not exist; remove it from the config"},
		DNS:      &control.DNS{Lists: []control.DNSList{{Zone: "zen.spamhaus.org", IPv4: "ok", Asked: 12345, Listed: 678}, {Zone: "off.example.net", IPv4: "suspended", Reason: "it lists 127.0.0.1"}}},
		Own:      &control.OwnCount{Watched: 3, Listed: 1},
	}
}

func (a *fakeAgent) History() control.History {
	h := control.History{Now: time.Now()}
	for i := range 24 * 60 {
		h.Day = append(h.Day, historySample(h.Now.Add(time.Duration(i+1-24*60)*time.Minute), i))
	}
	for i := range 31 * 24 {
		h.Month = append(h.Month, historySample(h.Now.Add(time.Duration(i+1-31*24)*time.Hour), i))
	}
	return h
}

func historySample(t time.Time, i int) control.HistorySample {
	wave := 1 + math.Sin(float64(i)/90)
	return control.HistorySample{
		Time:   t,
		Drops:  uint64(500*wave*wave) + uint64(i%7),
		Made:   1,
		Blocks: int(3000 + 1500*wave),
	}
}

func (a *fakeAgent) List(q block.Query) control.List {
	rows, total := a.table.List(q, time.Now())
	l := control.List{Total: total, Entries: make([]control.Listed, len(rows))}
	for i := range rows {
		l.Entries[i].Listed = rows[i]
	}
	return l
}

func (a *fakeAgent) Peers() control.Peers {
	return control.Peers{
		Node:      "mx1",
		Clustered: true,
		Members:   []control.Peer{{Name: "mx1", Self: true, State: "alive"}, {Name: "mx2", State: "unreached", Problem: "no route to host"}},
	}
}

func (a *fakeAgent) Why(p netip.Prefix) (control.Why, error) {
	now := time.Now()
	w := control.Why{
		Prefix:   p,
		Now:      now,
		Decision: a.table.Decide(p, now),
		Words:    control.ShortPrefix(p) + " is not blocked",
	}
	if w.Decision.Drop {
		w.Page = "https://mx.example.org/blocked/xhIAAWsv9tBBK9iFyOXPQHVl"
		w.Parole = "one trial connection every 15 minutes " + xssPayload
		w.Words = control.ShortPrefix(p) + " is blocked: 12 unknown recipients, 0 messages accepted, in 3 s"
		w.Evidence = &control.Evidence{
			Words:   "12 unknown recipients, 0 messages accepted, in 3 s",
			Sums:    []control.Sum{{Points: 120, Words: "dictionary attack, 120 points: 12 unknown recipients [unknown-recipient] +120"}},
			Samples: []string{"NOQUEUE: reject: RCPT from " + xssPayload + "[198.18.0.1]: 550 5.1.1 from=<" + xssPayload + "> helo=<" + xssPayload + ">"},
		}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	w.History = append(w.History, a.history...)
	return w, nil
}

// Ask answers questions about IP addresses and the domain partner.example.
func (a *fakeAgent) Ask(_ context.Context, text string) (control.Answer, error) {
	answer := control.Answer{
		About:  text,
		Now:    time.Now(),
		Result: control.ResultFree,
		Words:  "Mail from this sender is not blocked.",
	}
	senders := []control.AskSender{}
	switch p, err := block.ParsePrefix(text); {
	case err == nil:
		senders = append(senders, control.AskSender{Prefix: p, Known: []string{"address"}})
	case strings.Contains(text, "partner.example"):
		senders = append(senders, control.AskSender{Prefix: attackerPrefix, Name: "mail." + xssPayload, Known: []string{"spf"}}, control.AskSender{Prefix: netip.MustParsePrefix("192.0.2.25/32"), Known: []string{"mx"}})
	default:
		return control.Answer{
			Now:    time.Now(),
			Result: control.ResultUnclear,
			Words:  "There is no sender in " + text,
		}, nil
	}
	for _, s := range senders {
		w, _ := a.Why(s.Prefix)
		s.Blocked = w.Decision.Drop
		if at := control.RecentUnblockTime(&w.Decision, answer.Now); !at.IsZero() {
			answer.LetIn = at
			answer.Words = "It was unblocked. " + control.RetryNotice
		}
		if s.Blocked {
			answer.Result = control.ResultBlocked
			answer.Words = w.Words
		}
		if s.Blocked || len(senders) == 1 {
			s.Why = &w
		}
		answer.Senders = append(answer.Senders, s)
	}
	return answer, nil
}

func (a *fakeAgent) apply(who, action string, e block.Entry) (block.Result, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	now := time.Now()
	a.history = append([]control.Audit{{Time: now, Who: who, Action: action, Prefix: e.Prefix, Detail: e.Reason}}, a.history...)
	return a.table.Apply(e, now)
}

func (a *fakeAgent) Unblock(who string, list []netip.Prefix, hold time.Duration, reason string) (res []block.Result, err error) {
	for _, p := range list {
		r, err := a.apply(who, "unblock", block.Entry{Prefix: p, Kind: block.Clear, Until: time.Now().Add(hold), Reason: reason})
		if err != nil {
			return res, err
		}
		res = append(res, r)
	}
	return res, nil
}

func (a *fakeAgent) Allow(who string, p netip.Prefix, d time.Duration, _ bool, reason string) (block.Result, error) {
	return a.apply(who, "allow", block.Entry{Prefix: p, Kind: block.Allow, Cause: block.Manual, Until: time.Now().Add(d), Reason: reason})
}

func (a *fakeAgent) Block(who string, p netip.Prefix, d time.Duration, _ bool, reason string) (block.Result, error) {
	return a.apply(who, "block", block.Entry{
		Prefix: p,
		Kind:   block.Block,
		Cause:  block.Manual,
		Scope:  block.ScopeAll,
		Until:  time.Now().Add(d),
		Reason: reason,
	})
}

// runAgent serves a on the agent's sockets until the test ends or stop is called. It returns the path of the control
// socket.
func runAgent(t *testing.T, a control.Agent) (path string, stop func()) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "control.sock")
	ctx, cancel := context.WithCancel(context.Background())
	var all sync.WaitGroup
	for _, socket := range []control.Socket{control.ControlSocket(path), control.HelpdeskSocket(path), control.SenderSocket(path)} {
		l, err := socket.Listen()
		if err != nil {
			t.Fatal(err)
		}
		s := control.NewServer(a, slog.New(slog.DiscardHandler))
		s.Limit(socket.Rights)
		all.Go(func() {
			if err := s.Run(ctx, l); err != nil {
				t.Error(err)
			}
		})
	}
	stop = func() {
		cancel()
		all.Wait()
	}
	t.Cleanup(stop)
	return path, stop
}

// startServer runs the helpdesk UI until the test ends. On a TCP port, it returns the login URL.
func startServer(t *testing.T, o Options) (address string) {
	t.Helper()
	o.Log = slog.New(slog.DiscardHandler)
	o.OnListen = func(s string) error {
		address = s
		return nil
	} // called before the server accepts requests
	runUntilCleanup(t, o.Listen, New(o).Run)
	return address
}

// runUntilCleanup starts a server, waits until it responds, and stops it when the test ends.
func runUntilCleanup(t *testing.T, at string, run func(context.Context) error) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	client := http.Client{Transport: transportTo(at)}
	for end := time.Now().Add(10 * time.Second); ; time.Sleep(5 * time.Millisecond) {
		r, err := client.Get("http://localhost/icon.svg")
		if err == nil {
			r.Body.Close()
			return
		}
		if time.Now().After(end) {
			t.Fatal(err)
		}
	}
}
