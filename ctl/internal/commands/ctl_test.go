package commands

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/testenv"
)

var update = flag.Bool("update", false, "rewrite the expected output in testdata")

func TestMain(m *testing.M) {
	program := func() { os.Exit(run(context.Background(), os.Args, os.Stdout, os.Stderr)) }
	testscript.Main(m, map[string]func(){
		"mxshieldctl":   program,
		"panicking-top": runPanickingTop,
		// This variant of mxshieldctl has short timeouts, for tests with a hung agent. The others keep the normal
		// timeouts, because the test machine may be busy.
		"impatient": func() {
			slowRequestTimeout, livenessTimeout = 50*time.Millisecond, 50*time.Millisecond
			program()
		},
		// This variant of mxshieldctl runs unprivileged, even if root runs the tests.
		"nobody": func() {
			if testenv.Root.IsMet() {
				if err := errors.Join(syscall.Setgroups(nil), syscall.Setgid(65534), syscall.Setuid(65534)); err != nil {
					panic(err)
				}
			}
			program()
		},
	})
}

// TestCommandScripts runs the scenarios in testdata/script against a real control server and block table, without a
// kernel or mail log.
func TestCommandScripts(t *testing.T) {
	testscript.Run(t, testscript.Params{
		Dir:           filepath.Join("testdata", "script"),
		UpdateScripts: *update,
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"denied": runWithoutSocketAccess,
			// "exits CODE COMMAND..." runs a command and requires the given exit code.
			"exits": func(ts *testscript.TestScript, _ bool, args []string) {
				want := args[0]
				err := ts.Exec(args[1], args[2:]...)
				got := "0"
				var exit *exec.ExitError
				if errors.As(err, &exit) {
					got = strconv.Itoa(exit.ExitCode())
				}
				if got != want {
					ts.Fatalf("exit code %s, want %s", got, want)
				}
			},
		},
		Setup: func(e *testscript.Env) error {
			e.Setenv("TZ", "UTC")
			e.Setenv("MXSHIELD_SOCKET", filepath.Join(e.WorkDir, "sock"))
			e.Setenv("MXSHIELD_PINS", filepath.Join(e.WorkDir, "pins")) // Never use the host's real pins.
			e.Setenv("MXSHIELD_STATE_DIR", filepath.Join(e.WorkDir, "state"))
			var long strings.Builder // list that is long enough to become a feed
			for i := range feedThreshold + 1 {
				fmt.Fprintf(&long, "198.18.%d.%d\n", i>>8, i&255)
			}
			if err := os.WriteFile(filepath.Join(e.WorkDir, "long"), []byte(long.String()), 0o600); err != nil {
				return err
			}
			l, err := control.Listen(filepath.Join(e.WorkDir, "sock"))
			if err != nil {
				return err
			}
			// This socket simulates a hung agent: the kernel accepts connections, but nothing responds.
			hangs, err := control.Listen(filepath.Join(e.WorkDir, "hangs"))
			if err != nil {
				return err
			}
			e.Defer(func() { hangs.Close() })
			ctx, cancel := context.WithCancel(context.Background())
			done := make(chan error, 1)
			go func() { done <- control.NewServer(newFakeAgent(), slog.New(slog.DiscardHandler)).Run(ctx, l) }()
			e.Defer(func() {
				cancel()
				if err := <-done; err != nil {
					t.Error(err)
				}
			})
			return nil
		},
	})
}

// fakeAgent is an agent with a real block table and a fixed clock. Its other responses are canned.
type fakeAgent struct {
	table      *block.Table
	nameAllows []control.Sender // manually added DNS-based allowlist entries
}

var fixedNow = time.Date(2026, 11, 22, 12, 0, 0, 0, time.UTC)

func newFakeAgent() *fakeAgent {
	d := &fakeAgent{table: block.New(block.Options{Origin: "mx1"})}
	_ = d.table.SetNever(append(block.BuiltinNever(false),
		block.Never{Prefix: netip.MustParsePrefix("203.0.113.0/24"), Rule: "allowlist entry in config line 3", Config: true}), fixedNow)
	for _, p := range []string{"198.18.0.1/32", "198.18.0.2/32", "2001:db8:bad:1::/64"} {
		_, _ = d.table.Apply(block.Entry{
			Prefix: netip.MustParsePrefix(p),
			Kind:   block.Block,
			Cause:  block.Dictionary,
			Scope:  block.ScopeMX,
			Since:  fixedNow.Add(-time.Hour),
			Until:  fixedNow.Add(71 * time.Hour),
			Hits:   12,
		}, fixedNow.Add(-time.Hour))
	}
	return d
}

func (d *fakeAgent) Status() control.Status {
	return control.Status{
		Version:    "v0",
		Node:       "mx1",
		PID:        7,
		Started:    fixedNow.Add(-time.Hour),
		Now:        fixedNow,
		Ports:      control.Ports{MX: []uint16{25}},
		Interfaces: []control.Interface{{Name: "eth0", Mode: "native"}},
		Blocks:     d.table.Count(fixedNow),
		Never:      d.table.Never(),
		Packets:    map[string]uint64{"drop_exact": 5, "pass_other_port": 9},
		State:      control.State{Path: "/s", Bytes: 32768},
		Inputs:     []control.Input{{ID: "file:/var/log/mail.log", State: "following", Lines: 3, LastLine: fixedNow}},
		Senders:    d.nameAllows,
		Warnings:   []string{"example warning"},
		Limits:     &control.Limits{SYNPerSource: 5, SourceBurst: 25, SYNTotal: 100, TotalBurst: 100},
		Flood:      &control.Flood{Since: fixedNow.Add(-time.Minute), Share: 0.25, Served: 90, Waiting: 10, Strangers: 80, Known: 7},
	}
}

func (d *fakeAgent) Top(limit int) (control.Top, error) {
	t := control.Top{
		Now:         fixedNow,
		SampleEvery: 1024,
		Window:      "10s",
		Lost:        3,
		Reasons:     map[string]float64{"drop_exact": 2000, "drop_limited_source": 50},
	}
	if limit == 1 {
		return t, nil // Simulate that no packets were sampled.
	}
	t.Talkers = []control.Talker{
		{
			Source: netip.MustParsePrefix("198.18.0.1/32"), Rate: 1999.7, Reasons: map[string]float64{"drop_exact": 1999.7}, Ports: []uint16{25, 587},
			Last: fixedNow.Add(-time.Second), Block: netip.MustParsePrefix("198.18.0.1/32"), Cause: "dictionary", Drops: 123456,
		},
		{Source: netip.MustParsePrefix("2001:db8:5::/64"), Rate: 51, Reasons: map[string]float64{"drop_limited_source": 50, "drop_held": 1}, Ports: []uint16{25}, Last: fixedNow},
	}
	return t, nil
}

func (d *fakeAgent) Lookup(_ context.Context, a netip.Addr) (control.Lookup, error) {
	l := control.Lookup{
		Address:   a,
		Node:      "mx1",
		Now:       fixedNow,
		Words:     a.String() + " in words",
		RDNS:      "verified",
		Threshold: 100,
		Sum:       20,
		Names:     []control.Name{{Name: "mail.example.org", Verified: true}, {Name: "a\x1b.example.org"}},
		Allowed:   "spf:example.org",
		Lists: []control.ListAnswer{
			{Zone: "zen.spamhaus.org", Says: "listed", Codes: []netip.Addr{netip.MustParseAddr("127.0.0.2"), netip.MustParseAddr("127.0.0.9")}, Points: 80, Words: "SBL, DROP", TXT: "see \x1b[31mhere", Page: "https://list.example/?q=" + a.String()},
			{Zone: "wl.example.net", Says: "welcome", Codes: []netip.Addr{netip.MustParseAddr("127.0.9.2")}, Points: -60, Words: "medium"},
			{Zone: "bl.example.net", Says: "clean"}, {Zone: "four.example.net", Says: "no_ipv6"},
			{Zone: "off.example.net", Says: "unknown", Why: "suspended: it lists 127.0.0.1"},
		},
		AbuseIPDB: &control.AbuseIPDB{Confidence: 87, Reports: 35, Reporters: 1, Last: fixedNow},
	}
	if !a.Is4() {
		return control.Lookup{
			Address:  a,
			Node:     "mx1",
			Now:      fixedNow,
			Words:    "in words",
			RDNS:     "temporary",
			Warnings: []string{"no DNSBL is configured"},
		}, nil
	}
	return l, nil
}

func (d *fakeAgent) Reputation(a netip.Addr, limit int) (control.Reputation, error) {
	code := []netip.Addr{netip.MustParseAddr("127.0.0.4")}
	listed := control.OwnListStatus{
		ListAnswer: control.ListAnswer{
			Zone:  "zen.spamhaus.org",
			Says:  "listed",
			Codes: code,
			Words: "XBL",
			TXT:   "see \x1b[31mhere",
			Page:  "https://list.example/?q=198.51.100.25",
		},
		Since:   fixedNow.Add(-3 * time.Hour),
		Checked: fixedNow,
	}
	clean := control.OwnListStatus{
		ListAnswer: control.ListAnswer{Zone: "bl.example.net", Says: "clean"},
		Since:      fixedNow.Add(-time.Hour),
		Checked:    fixedNow,
	}
	lost := control.OwnListStatus{ListAnswer: control.ListAnswer{Zone: "off.example.net", Says: "unknown", Why: "SERVFAIL"}}
	r := control.Reputation{
		Now: fixedNow,
		Own: []control.OwnAddress{
			{Address: netip.MustParseAddr("198.51.100.25"), Asked: fixedNow, Lists: []control.OwnListStatus{listed, clean, lost}},
			{Address: netip.MustParseAddr("2001:db8:25::"), Asked: fixedNow, Lists: []control.OwnListStatus{clean, lost}},
			{Address: netip.MustParseAddr("198.51.100.26")},
		},
		Events: []control.ReputationEvent{
			{Time: fixedNow.Add(-3 * time.Hour), Address: netip.MustParseAddr("198.51.100.25"), List: "zen.spamhaus.org", What: "listed", Codes: code, Words: "XBL", TXT: "see \x1b[31mhere"},
			{Time: fixedNow.Add(-30 * time.Hour), Address: netip.MustParseAddr("198.51.100.25"), List: "bl.example.net", What: "delisted"},
		}[:min(limit, 2)],
	}
	if a.IsValid() {
		r.Own = r.Own[:1]
		r.Listings = []control.OwnListing{
			{Address: a, List: "zen.spamhaus.org", From: fixedNow.Add(-3 * time.Hour), Until: fixedNow, Open: true, Codes: code, Words: "XBL"},
			{Address: a, List: "bl.example.net", From: fixedNow.Add(-300 * time.Hour), Until: fixedNow.Add(-30 * time.Hour)},
		}
	}
	return r, nil
}

func (d *fakeAgent) AboutOwn(_ context.Context, a netip.Addr) (control.OwnAddressDetails, error) {
	return control.OwnAddressDetails{
		Address: a,
		Fit:     "no",
		Words:   a.String() + " in words",
		RDNS:    "mismatch",
		Names:   []control.Name{{Name: "old.example.net"}},
		Sends:   true,
		Helo:    &control.OwnHelo{Name: "mail.example.org", Fits: "no"},
		SPF:     []control.OwnSPF{{Domain: "example.org", Result: "pass"}, {Domain: "example.com", Result: "permerror", Why: "limit"}},
		Mail:    []control.YearMail{{Year: 2025, Messages: 1}},
	}, nil
}

func (d *fakeAgent) List(q block.Query) control.List {
	rows, total := d.table.List(q, fixedNow)
	l := control.List{Total: total, Entries: make([]control.Listed, len(rows))}
	for i := range rows {
		l.Entries[i] = control.Listed{Listed: rows[i], Drops: 3}
	}
	return l
}

func (d *fakeAgent) Why(p netip.Prefix) (control.Why, error) {
	w := control.Why{
		Prefix:   p,
		Now:      fixedNow,
		Entries:  d.table.CoveringEntries(p),
		Decision: d.table.Decide(p, fixedNow),
		Words:    p.String() + " in words",
		Drops:    3,
	}
	if p.Addr() == netip.MustParseAddr("198.18.0.2") {
		w.Owner = &control.Owner{AS: 64496, Name: "Example Net", Country: "DE"}
	}
	if w.Decision.Drop {
		w.Evidence = &control.Evidence{
			Prefix:    p,
			Words:     "12 unknown recipients, 0 messages accepted, in 3 s",
			Score:     120,
			Threshold: 100,
			Counts:    map[string]uint32{"unknown_recipient": 12},
			Samples:   []string{"a line with \\x1b in it"},
			Reason:    "unknown-recipient 12x",
			Sums:      []control.Sum{{Charge: "dictionary attack", Points: 120, Words: "dictionary attack, 120 points: 12 unknown recipients [unknown-recipient] +120"}},
		}
		w.History = []control.Audit{{Time: fixedNow, Who: "agent", Action: "block", Prefix: p}}
	}
	return w, nil
}

func (d *fakeAgent) Block(_ string, p netip.Prefix, dur time.Duration, forever bool, reason string) (block.Result, error) {
	e := block.Entry{Prefix: p, Kind: block.Block, Cause: block.Manual, Scope: block.ScopeAll, Reason: reason}
	if dur == 0 {
		dur = 72 * time.Hour
	}
	if !forever {
		e.Until = fixedNow.Add(dur)
	}
	return d.table.Apply(e, fixedNow)
}

func (d *fakeAgent) Unblock(_ string, list []netip.Prefix, hold time.Duration, reason string) (res []block.Result, err error) {
	for _, p := range list {
		r, err := d.table.Apply(block.Entry{Prefix: p, Kind: block.Clear, Until: fixedNow.Add(hold), Reason: reason}, fixedNow)
		if err != nil {
			return res, err
		}
		res = append(res, r)
	}
	return res, nil
}

func (d *fakeAgent) Allow(_ string, p netip.Prefix, dur time.Duration, forever bool, reason string) (block.Result, error) {
	e := block.Entry{Prefix: p, Kind: block.Allow, Cause: block.Manual, Reason: reason}
	if !forever {
		e.Until = fixedNow.Add(dur)
	}
	return d.table.Apply(e, fixedNow)
}

func (d *fakeAgent) Disallow(_ string, p netip.Prefix) (block.Result, error) {
	return d.table.Apply(block.Entry{Prefix: p, Kind: block.Disallow}, fixedNow)
}

func (d *fakeAgent) Orders(_ string, list []control.Order) (sum control.OrderSummary, _ error) {
	for i := range list {
		o := &list[i]
		e := block.Entry{Prefix: o.Prefix, Kind: o.Kind, Until: o.End(fixedNow, 72*time.Hour), Reason: o.Reason}
		if o.Kind != block.Clear {
			e.Cause = block.Manual
		}
		if o.Kind == block.Block {
			e.Scope = cmp.Or(o.Scope, block.ScopeAll)
		}
		r, err := d.table.Apply(e, fixedNow)
		if err != nil {
			sum.Refused++
			sum.Why = append(sum.Why, control.Refusal{Prefix: o.Prefix, Error: err.Error()})
			continue
		}
		sum.Done++
		sum.Cancelled += r.CancelledTotal
	}
	return sum, nil
}

func (d *fakeAgent) Feeds() (list []control.Feed) {
	for _, f := range d.table.Feeds() {
		list = append(list, control.Feed{FeedInfo: f})
	}
	return list
}

func (d *fakeAgent) AcceptFeed(_, name string) (control.Done, error) {
	return control.Done{Words: "feed " + name + " updated"}, nil
}

func (d *fakeAgent) SetFeed(_ string, r control.FeedRequest, list block.Prefixes) (f control.FeedDone, err error) {
	f.Feed = block.FeedInfo{Name: r.Name, Prefixes: list.Len()}
	if !r.DryRun {
		f.Feed, err = d.table.SetFeed(block.FeedList{
			Name:   r.Name,
			Since:  fixedNow,
			Until:  fixedNow.Add(r.For),
			Reason: r.Reason,
			List:   list,
		}, fixedNow)
	}
	return f, err
}

func (d *fakeAgent) RemoveFeed(_, name string) error {
	if there, err := d.table.RemoveFeed(name, fixedNow); err != nil || there {
		return err
	}
	return &control.Error{Status: http.StatusNotFound, Text: "unknown feed " + strconv.Quote(name)}
}

func (d *fakeAgent) Peers() control.Peers {
	off := -0.0123
	rtt := 0.00042
	return control.Peers{
		Node:      "mx1",
		Clustered: true,
		Addr:      "192.0.2.1:7946",
		Encrypted: true,
		Members: []control.Peer{
			{Name: "mx1", Self: true, State: "alive", Addr: "192.0.2.1:7946", Version: "v0", Wire: 1, Key: "01020304", Entries: 3},
			{Name: "mx2", State: "alive", Addr: "192.0.2.2:7946", Version: "v0", Wire: 1, Key: "01020304", ClockOffset: &off, RTT: &rtt, Entries: 1234, Lag: 5, Suspended: true},
			{Name: "mx3.example.org", State: "unreached", Problem: "no route to host"},
		},
		Counters: map[string]uint64{"packets": 99, "unknown_kind": 2, "refused": 7},
		Warnings: []string{"mx3 is unreachable"},
	}
}

func (d *fakeAgent) Keys() ([]control.Key, error) {
	return []control.Key{
		{ID: "01020304", Held: true, Used: true, HeldBy: []string{"mx1", "mx2"}, UsedBy: []string{"mx1", "mx2"}, Missing: []string{"mx3"}},
		{ID: "0a0b0c0d", Held: true, HeldBy: []string{"mx1"}, Missing: []string{"mx2", "mx3"}},
	}, nil
}

func (d *fakeAgent) ChangeKey(_ string, r control.KeyRequest) (string, error) {
	if r.Do == "use" && !r.Force {
		return "", &control.Error{
			Status: http.StatusConflict,
			Text:   "key " + r.ID + " is not installed on mx2",
			Hint:   "add the key on that node first",
		}
	}
	return fmt.Sprintf("%s %s%d bytes", r.Do, r.ID, len(r.Key)), nil
}

func (d *fakeAgent) ChangeOrigin(_ string, r control.OriginRequest) (string, error) {
	if r.Node != "mx2" {
		return "", &control.Error{
			Status: http.StatusNotFound,
			Text:   "unknown node " + strconv.Quote(r.Node),
			Hint:   "run `mxshieldctl peers` to see the node names",
		}
	}
	return r.Do + " " + r.Node, nil
}

func (d *fakeAgent) Off(string, string) (string, error) { return "off: detached", nil }
func (d *fakeAgent) On(string) (string, error)          { return "on: attached", nil }
