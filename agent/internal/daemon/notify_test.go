package daemon

import (
	"context"
	"encoding/json"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
	"github.com/mxshield/mxshield/agent/internal/ops/api"
	"github.com/mxshield/mxshield/agent/internal/ops/reputation"
)

// inbox is a webhook that keeps the messages it gets.
type inbox struct {
	mu   sync.Mutex
	list []string
}

func (i *inbox) ServeHTTP(_ http.ResponseWriter, r *http.Request) {
	var m struct{ Event, State, Subject, Text string }
	_ = json.NewDecoder(r.Body).Decode(&m) // an empty one fails the test
	i.mu.Lock()
	defer i.mu.Unlock()
	i.list = append(i.list, m.Event+" "+m.State+": "+m.Subject+"\n"+m.Text)
}

// lists answers with what a test sets.
type answers struct {
	says dnslist.Says
}

func (a *answers) Report(context.Context, netip.Addr) []dnslist.Answer {
	return []dnslist.Answer{{Zone: "bl.example.net", Says: a.says, Words: "spam"}}
}

// TestMessages: an attack, a log that tells nothing and a listing make one message each, and one when it is over; and a restart of the agent
// in the middle changes nothing.
func TestMessages(t *testing.T) {
	in := &inbox{}
	srv := httptest.NewServer(in)
	defer srv.Close()
	d := openTrapped(t, t.TempDir())
	d.Config.Notify.Webhook = srv.URL
	now := time.Now().Add(-time.Hour)
	lists := &answers{says: dnslist.Listed}
	own, err := reputation.NewChecker(reputation.Options{Own: []netip.Prefix{netip.MustParsePrefix("198.18.0.25/32")}, Lists: lists, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	var stop func()
	start := func() {
		d.OpenMessenger(api.New(d.Office, nil, nil).Collect, func() []reputation.Own { _, _, listed := own.Listed(); return listed })
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() { d.Messenger.Notifier.Run(ctx); close(done) }()
		stop = func() { cancel(); <-done }
	}
	// pass lets time go by, and returns what has arrived meanwhile.
	pass := func(span time.Duration) []string {
		for end := now.Add(span); now.Before(end); {
			now = now.Add(30 * time.Second)
			d.Messenger.Look(now)
		}
		eventually(t, "the messages arrive", func() bool { return d.Messenger.Notifier.States()[0].Waiting == 0 })
		in.mu.Lock()
		defer in.mu.Unlock()
		got := in.list
		in.list = nil
		slices.Sort(got)
		return got
	}
	want := func(got []string, begin ...string) {
		t.Helper()
		for i := range max(len(got), len(begin)) {
			if len(got) != len(begin) || !strings.HasPrefix(got[i], begin[i]) {
				t.Fatalf("got %q\nwant %q", got, begin)
			}
		}
	}
	start()
	want(pass(time.Hour))

	ctx, cancel := context.WithCancel(t.Context())
	asked := make(chan struct{})
	go func() { own.Run(ctx); close(asked) }()
	eventually(t, "it is listed", func() bool { return len(own.Events(netip.Addr{}, 1)) == 1 })
	cancel()
	<-asked
	d.Take(&tail.Batch{Input: "mail.log", Lines: attackLines(0, 10_000)})
	if n := d.Table.Count(time.Now()).Blocks; n < 9000 {
		t.Fatalf("%d blocks", n)
	}
	d.Sight.Lines("cron.log", 400, 0)
	d.Sight.Tell(now)
	got := pass(10 * time.Minute)
	want(got, "attack begins: under attack: 10,000 sources blocked, from ", "listed begins: needs you: own address on a DNS list", "logs begins: needs you: mail log not read")
	for i, words := range []string{"held, nothing to do", "Your address 198.18.0.25 is listed by bl.example.net (spam).", "cron.log: this log brought hundreds of lines"} {
		if !strings.Contains(got[i], words) {
			t.Errorf("%q lacks %q", got[i], words)
		}
	}
	stop()
	if err := d.Keeper.Commit(); err != nil {
		t.Fatal(err)
	}
	d.Keeper.Kept = d.saved(t)
	start()
	defer func() { stop() }()

	lists.says = dnslist.Clean
	own, err = reputation.NewChecker(reputation.Options{Own: []netip.Prefix{netip.MustParsePrefix("198.18.0.25/32")}, Lists: lists, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	d.Sight.Lines("cron.log", 1, 1)
	d.Sight.Tell(now)
	want(pass(3*time.Hour), "attack ends: over after ", "listed ends: over after ", "logs ends: over after ")
	want(pass(20 * time.Hour))
}

// openTalking opens a host whose messages arrive in an inbox.
func openTalking(t *testing.T) (*agent, *api.Server, *inbox) {
	t.Helper()
	in := &inbox{}
	srv := httptest.NewServer(in)
	t.Cleanup(srv.Close)
	d := openTrapped(t, t.TempDir())
	d.Config.Notify.Webhook = srv.URL
	desk := api.New(d.Office, nil, nil)
	d.OpenMessenger(desk.Collect, nil)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { d.Messenger.Notifier.Run(ctx); close(done) }()
	t.Cleanup(func() { cancel(); <-done })
	return d, desk, in
}

// TestWrongBlock: people hear of a blocked sender whose mail was accepted, and the weekly page counts that somebody let it in.
func TestWrongBlock(t *testing.T) {
	d, desk, in := openTalking(t)

	sender, now := netip.MustParsePrefix("198.18.0.7/32"), time.Now()
	v := &score.Verdict{Prefix: sender, Source: sender, Cause: block.Trap, Scope: block.ScopeMX, Since: now, Until: now.Add(time.Hour)}
	v.Evidence.Accepted, v.Evidence.Last = 3, now
	d.Locked(func() { d.JudgeLocked(v, sender.Addr(), now) })
	d.Messenger.Look(now)
	if _, err := desk.Unblock("root", []netip.Prefix{sender, netip.MustParsePrefix("198.18.0.8/32")}, time.Hour, ""); err != nil {
		t.Fatal(err)
	}
	for range 14 * 24 {
		now = now.Add(time.Hour)
		d.Messenger.Look(now)
	}
	eventually(t, "the messages arrive", func() bool { return d.Messenger.Notifier.States()[0].Waiting == 0 })
	if len(in.list) != 3 || !strings.HasPrefix(in.list[0], "sender begins: needs you: sender with accepted mail blocked") || !strings.Contains(in.list[0], "198.18.0.7 is blocked until ") ||
		!strings.HasPrefix(in.list[1], "week report: weekly: 1 blocked, 1 let in by hand") || !strings.HasPrefix(in.list[2], "week report: weekly: 0 blocked, 0 let in") {
		t.Errorf("%q", in.list)
	}
}

// TestNotifyStatus: a message that does not arrive is a warning in status, which in turn makes no message.
func TestNotifyStatus(t *testing.T) {
	d := bareDaemon(t, nil)
	d.Config.Notify.Command = "/nowhere/secret"
	d.OpenMessenger(func() (control.Status, map[string]string) {
		return control.Status{}, map[string]string{"own 192.0.2.1": "x", "unread x": "x is gone", "config on disk": "x"}
	}, nil)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { d.Messenger.Notifier.Run(ctx); close(done) }()
	defer func() { cancel(); <-done }()
	desk := api.New(d.Office, nil, nil)
	a, err := desk.TestNotify(t.Context())
	if err != nil || len(a.Answers) != 1 || !strings.Contains(a.Answers[0].Error, "no such file") {
		t.Errorf("%+v %v", a, err)
	}
	d.Messenger.CallOwnHook(time.Now(), "listed") // there is none
	d.Messenger.Look(time.Now())
	d.Messenger.Look(time.Now().Add(time.Hour))
	warnings := map[string]string{}
	var s control.Status
	eventually(t, "the failure is in the status", func() bool {
		d.Messenger.Report(&s, warnings)
		return len(warnings) == 1
	})
	if text := warnings["messages command /nowhere/secret"]; !strings.Contains(text, "no such file") || !strings.Contains(text, "1 waiting") || s.Notify[0].Waiting != 1 {
		t.Errorf("%q %+v", text, s.Notify)
	}
}

// TestFloodMessages: people hear that strangers wait. If blocked sources get through, no message says that an attack is held.
func TestFloodMessages(t *testing.T) {
	in := &inbox{}
	srv := httptest.NewServer(in)
	defer srv.Close()
	d := bareDaemon(t, nil)
	d.Config.Notify.Webhook = srv.URL
	now := time.Now()
	status, warnings := control.Status{Flood: &control.Flood{Since: now}}, map[string]string{"flood few the mail server": "connections wait", "unenforced": "9 prefixes are not in the kernel"}
	d.OpenMessenger(func() (control.Status, map[string]string) { return status, maps.Clone(warnings) }, nil)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { d.Messenger.Notifier.Run(ctx); close(done) }()
	defer func() { cancel(); <-done }()
	for i := range 300 {
		d.Messenger.Notifier.Blocked(netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, 0, byte(i)}), 32), now, true)
	}
	for range 20 {
		d.Messenger.Look(now)
		now = now.Add(30 * time.Second)
	}
	eventually(t, "the messages arrive", func() bool { return d.Messenger.Notifier.States()[0].Waiting == 0 })
	in.mu.Lock()
	defer in.mu.Unlock()
	slices.Sort(in.list)
	want := []string{
		"attack begins: under attack: 300 sources blocked\n", "flood begins: mail server full of strangers; known senders go on, nothing to do\n",
		"full begins: needs you: mail server full\n", "packets begins: needs you: blocked sources get through\n",
	}
	for i := range max(len(want), len(in.list)) {
		if len(in.list) != len(want) || !strings.HasPrefix(in.list[i], want[i]) {
			t.Fatalf("got %q\nwant %q", in.list, want)
		}
	}
}
