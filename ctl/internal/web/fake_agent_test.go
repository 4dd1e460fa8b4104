package web

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"net"
	"net/http"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// xssPayload is attacker input with HTML, a bidirectional override and a terminal escape sequence.
const xssPayload = `</code><script>document.title="owned"</script><img src=x onerror='document.title="owned"'>` +
	"\u202e\x1b[31m"

// fakeAgent implements control.Agent with a block table and canned data.
type fakeAgent struct {
	control.Agent // nil; the tests call only the overridden methods
	table         *block.Table
	peers         []control.NodeReport // their replies to every lookup
	filterError   string               // why the filter applies no unblock

	mu      sync.Mutex // guards the fields below
	history []control.Audit
	off     *control.Off
}

var (
	attackerPrefix = netip.MustParsePrefix("198.18.0.1/32")
	phonePrefix    = netip.MustParsePrefix("2001:db8:1:2::/64")
)

// newFakeAgent returns an agent that blocked a dictionary attacker, a phone and a listed network an hour ago.
func newFakeAgent(t *testing.T) *fakeAgent {
	a := &fakeAgent{table: block.New(block.Options{Origin: "mx1"})}
	now := time.Now()
	for p, cause := range map[netip.Prefix]block.Cause{
		attackerPrefix:                         block.Dictionary,
		phonePrefix:                            block.AuthBrute,
		netip.MustParsePrefix("198.18.7.0/24"): block.DNSBL,
	} {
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
		DNS: &control.DNS{Lists: []control.DNSList{
			{Zone: "zen.spamhaus.org", IPv4: "ok", Asked: 12345, Listed: 678},
			{Zone: "off.example.net", IPv4: "suspended", Reason: "it lists 127.0.0.1"},
		}},
		Own: &control.OwnCount{Watched: 3, Listed: 1},
	}
}

// History returns a sample for each minute of a day and each hour of a month.
func (a *fakeAgent) History() control.History {
	const minutes, hours = 24 * 60, 31 * 24
	h := control.History{Now: time.Now()}
	for i := range minutes {
		age := time.Duration(minutes-1-i) * time.Minute
		h.Day = append(h.Day, historySample(h.Now.Add(-age), i))
	}
	for i := range hours {
		age := time.Duration(hours-1-i) * time.Hour
		h.Month = append(h.Month, historySample(h.Now.Add(-age), i))
	}
	return h
}

// historySample returns sample number i of a wave. Its numbers are arbitrary, and only give the charts a shape.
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
		Members: []control.Peer{
			{Name: "mx1", Self: true, State: "alive"},
			{Name: "mx2", State: "unreached", Problem: "no route to host"},
		},
	}
}

// Why returns the block table's decision. If p is blocked, it adds canned evidence that contains xssPayload.
func (a *fakeAgent) Confirm(_ context.Context, change func() error) (*control.Confirmation, error) {
	return nil, change()
}

func (a *fakeAgent) DNSBLRejections(context.Context, []netip.Prefix) *control.DNSBLReport { return nil }

func (a *fakeAgent) WhyInCluster(_ context.Context, p netip.Prefix) (control.Why, error) {
	return a.Why(p)
}

func (a *fakeAgent) Why(p netip.Prefix) (control.Why, error) {
	now := time.Now()
	why := control.Why{
		Prefix:   p,
		Now:      now,
		Decision: a.table.Decide(p, now),
		Entries:  a.table.CoveringEntries(p),
		Words:    control.ShortPrefix(p) + " is not blocked",
	}

	if why.Decision.Drop {
		why.Page = "https://mx.example.org/blocked/xhIAAWsv9tBBK9iFyOXPQHVl"
		why.Parole = "one trial connection every 15 minutes " + xssPayload
		why.Words = control.ShortPrefix(p) + " is blocked: 12 unknown recipients, 0 messages accepted, in 3 s"
		why.Evidence = &control.Evidence{
			Words: "12 unknown recipients, 0 messages accepted, in 3 s",
			Sums: []control.Sum{
				{Points: 120, Words: "dictionary attack, 120 points: 12 unknown recipients [unknown-recipient] +120"},
			},
			Samples: []string{
				fmt.Sprintf("NOQUEUE: reject: RCPT from %s[198.18.0.1]: 550 5.1.1 from=<%[1]s> helo=<%[1]s>",
					xssPayload),
			},
		}
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	why.History = append(why.History, a.history...)
	return why, nil
}

func (a *fakeAgent) ExemptInside(p netip.Prefix) netip.Prefix {
	return a.table.ExemptInside(p, time.Now())
}

func (a *fakeAgent) Writers(context.Context, control.NetworkSelector) (control.KnownSenders, error) {
	sender := control.KnownSender{Source: netip.MustParsePrefix("192.0.2.25/32"), Name: "mail." + xssPayload}
	return control.KnownSenders{Senders: 1, Latest: []control.KnownSender{sender}}, nil
}

// Ask answers questions about IP addresses and the domain partner.example.
func (a *fakeAgent) Ask(_ context.Context, text string) (control.Answer, error) {
	answer := control.Answer{
		About:  text,
		Now:    time.Now(),
		Result: control.ResultFree,
		Words:  "Mail from this sender is not blocked.",
		Nodes:  a.peers,
	}

	senders := []control.AskSender{}
	switch p, err := block.ParsePrefix(text); {
	case err == nil:
		senders = append(senders, control.AskSender{Prefix: p, Known: []string{"address"}})
	case strings.Contains(text, "partner.example"):
		senders = append(senders,
			control.AskSender{Prefix: attackerPrefix, Name: "mail." + xssPayload, Known: []string{"spf"}},
			control.AskSender{Prefix: netip.MustParsePrefix("192.0.2.25/32"), Known: []string{"mx"}})
	default:
		return control.Answer{
			Now:    time.Now(),
			Result: control.ResultUnclear,
			Words:  "There is no sender in " + text,
		}, nil
	}

	for _, sender := range senders {
		why, _ := a.Why(sender.Prefix)
		sender.Blocked = why.Decision.Drop
		if at := control.RecentUnblockTime(&why.Decision, answer.Now); !at.IsZero() {
			answer.LetIn = at
			answer.Words = "It was unblocked. " + control.RetryNotice
		}
		if sender.Blocked {
			sender.Undo = undo
			answer.Result = control.ResultBlocked
			answer.Words = why.Words
		}
		if sender.Blocked || len(senders) == 1 {
			sender.Why = &why
		}
		answer.Senders = append(answer.Senders, sender)
	}
	return answer, nil
}

// apply adds e to the block table and to the start of the history.
func (a *fakeAgent) apply(who, action string, e block.Entry) (block.Result, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	now := time.Now()
	audit := control.Audit{Time: now, Who: who, Action: action, Prefix: e.Prefix, Detail: e.Reason}
	a.history = slices.Insert(a.history, 0, audit)
	return a.table.Apply(e, now)
}

func (a *fakeAgent) Unblock(
	who string, list []netip.Prefix, hold time.Duration, reason string,
) (res []block.Result, err error) {
	for _, p := range list {
		e := block.Entry{Prefix: p, Kind: block.Clear, Until: time.Now().Add(hold), Reason: reason}
		r, err := a.apply(who, "unblock", e)
		if err != nil {
			return res, err
		}
		r.Unenforced = a.filterError
		res = append(res, r)
	}
	return res, nil
}

func (a *fakeAgent) Allow(who string, p netip.Prefix, d time.Duration, _ bool, reason string) (block.Result, error) {
	e := block.Entry{Prefix: p, Kind: block.Allow, Cause: block.Manual, Until: time.Now().Add(d), Reason: reason}
	return a.apply(who, "allow", e)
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
	var servers sync.WaitGroup

	sockets := []control.Socket{control.ControlSocket(path), control.HelpdeskSocket(path), control.SenderSocket(path)}
	for _, socket := range sockets {
		l, err := socket.Listen()
		if err != nil {
			t.Fatal(err)
		}
		server := control.NewServer(a, slog.New(slog.DiscardHandler))
		server.Limit(socket.Rights)
		servers.Go(func() {
			if err := server.Run(ctx, l); err != nil {
				t.Errorf("serving %s: %v", socket.Path, err)
			}
		})
	}

	stop = func() {
		cancel()
		servers.Wait()
	}
	t.Cleanup(stop)
	return path, stop
}

// startServer runs the helpdesk UI until the test ends. On a TCP port, it returns the login URL.
func startServer(t *testing.T, o Options) (address string) {
	t.Helper()
	o.Log = slog.New(slog.DiscardHandler)
	o.OnListen = func(url string) error { // called before the server accepts requests
		address = url
		return nil
	}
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
			t.Errorf("running the server at %s: %v", at, err)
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
			t.Fatalf("the server at %s did not start: %v", at, err)
		}
	}
}

// freePort returns a loopback address with an unused port.
func freePort(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	return l.Addr().String()
}
