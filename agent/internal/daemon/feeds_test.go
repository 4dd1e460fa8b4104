package daemon

import (
	"context"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/ops/api"
	"github.com/mxshield/mxshield/agent/internal/ops/feeds"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// TestFeedOfConfig: the agent keeps a feed in force that the config names, and ends it with the config. Nobody can change it by hand
// meanwhile, and feeds that people made go on.
func TestFeedOfConfig(t *testing.T) {
	d := openTrapped(t, t.TempDir())
	desk, now := api.New(d.Office, nil, nil), time.Now()
	const friend = "198.18.0.7"
	for i := range 10 {
		d.Scorer.Observe(&maillog.Event{Source: netip.MustParseAddr(friend), Kind: maillog.Delivered, Time: now, Count: 1, User: uint64(i+1) << 58}, now)
	}
	path := filepath.Join(t.TempDir(), "bad.txt")
	if err := os.WriteFile(path, []byte("198.18.0.0/24\n10.0.0.0/8\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Chtimes(path, now, now.Add(-time.Hour)); err != nil {
		t.Fatal(err)
	}
	var mine block.Prefixes
	if err := mine.Add(netip.MustParsePrefix("198.18.9.0/24")); err != nil {
		t.Fatal(err)
	}
	if _, err := desk.SetFeed("ann", control.FeedRequest{Name: "mine"}, mine); err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); d.Feeds.Run(ctx) }()
	defer func() { stop(); <-done }()

	list := []feeds.Feed{{Name: "bad", File: path}}
	d.Feeds.Fetched.Configure(list)
	blocked := func(a string) bool { return d.Table.Decide(netip.MustParsePrefix(a+"/32"), time.Now()).Drop }
	wait := func(want bool) {
		t.Helper()
		for end := time.Now().Add(time.Minute); blocked("198.18.0.8") != want; time.Sleep(time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("blocked: %t; %+v", !want, desk.Feeds())
			}
		}
	}
	wait(true)
	if blocked(friend) || !blocked("198.18.9.1") {
		t.Error("a known sender is blocked, or the other feed is gone")
	}
	var s control.Status
	warnings := map[string]string{}
	d.Feeds.Status(&s, warnings)
	if len(warnings) > 0 || len(s.Feeds) != 2 || s.Feeds[0].From != path || len(s.Feeds[0].Senders) != 1 || s.Feeds[1].From != "" {
		t.Errorf("%+v, %v", s.Feeds, warnings)
	}
	if _, err := desk.SetFeed("ann", control.FeedRequest{Name: "bad"}, mine); err == nil || !strings.Contains(err.Error(), "by itself") {
		t.Errorf("set by hand: %v", err)
	}
	if err := desk.RemoveFeed("ann", "bad"); err == nil {
		t.Error("it was removed by hand, and would come back")
	}
	if _, err := desk.AcceptFeed("ann", "bad"); err == nil {
		t.Error("no list waits, and one was accepted")
	}
	d.Feeds.Fetched.Configure(nil)
	wait(false)
	stop()
	<-done // now the file is removed as well
	if _, err := os.Stat(d.Feeds.Path("bad")); !os.IsNotExist(err) || !blocked("198.18.9.1") {
		t.Errorf("its file is still there, or the other feed is gone: %v", err)
	}
}

// TestFeedWithProvider: a list with hosts of a large provider blocks none of them, and one with a network of his waits for somebody.
func TestFeedWithProvider(t *testing.T) {
	d := openTrapped(t, t.TempDir())
	if err := d.Table.SetNever([]block.Never{
		{Prefix: netip.MustParsePrefix("198.18.4.0/22"), Rule: "spf:google.com", Sender: true},
		{Prefix: netip.MustParsePrefix("198.18.9.9/32"), Rule: "domain:yahoo.com", Sender: true}, // proved by its reverse name
	}, time.Now()); err != nil {
		t.Fatal(err)
	}
	for list, want := range map[string]string{"198.18.4.1 198.18.5.0/24 198.18.9.0/24": "", "198.18.0.0/16": "spf:google.com"} {
		var p block.Prefixes
		for word := range strings.FieldsSeq(list) {
			if !strings.Contains(word, "/") {
				word += "/32"
			}
			if err := p.Add(netip.MustParsePrefix(word)); err != nil {
				t.Fatal(err)
			}
		}
		if trial := d.Feeds.Try(&p); trial.Allowed != want {
			t.Errorf("%s: %q", list, trial.Allowed)
		}
		if _, err := d.Feeds.Put(block.FeedList{Name: "bad", Source: "x", List: p}, true); err != nil {
			t.Fatal(err)
		}
		for a, drop := range map[string]bool{"198.18.4.1/32": false, "198.18.5.1/32": false, "198.18.9.9/32": false, "198.18.9.8/32": true} {
			if got := d.Table.Decide(netip.MustParsePrefix(a), time.Now()).Drop; got != drop {
				t.Errorf("%s: %s blocked: %t", list, a, got)
			}
		}
	}
}

// TestAcceptFeed: a list with many known senders comes into force when somebody agrees, and spares them.
func TestAcceptFeed(t *testing.T) {
	d := openTrapped(t, t.TempDir())
	desk, now := api.New(d.Office, nil, nil), time.Now()
	for i := range 4 {
		d.Scorer.Observe(&maillog.Event{Source: netip.AddrFrom4([4]byte{198, 18, 0, byte(i)}), Kind: maillog.Delivered, Time: now, Count: 10, User: uint64(i+1) << 58}, now)
	}
	path := filepath.Join(t.TempDir(), "bad.txt")
	if err := os.WriteFile(path, []byte("198.18.0.0/24\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Chtimes(path, now, now.Add(-time.Hour)); err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan struct{})
	d.Feeds.Fetched.Configure([]feeds.Feed{{Name: "bad", File: path}})
	go func() { defer close(done); d.Feeds.Run(ctx) }()
	defer func() { stop(); <-done }()
	for end := time.Now().Add(time.Minute); len(desk.Feeds()) == 0 || desk.Feeds()[0].Waiting == nil; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("no list waits: %+v", desk.Feeds())
		}
	}
	warnings := map[string]string{}
	d.Feeds.Status(new(control.Status), warnings)
	if w := warnings["feed bad"]; !strings.Contains(w, "4 of the 4 senders") || !strings.Contains(w, "198.18.0.3") || !strings.Contains(w, "it blocks nobody until then") {
		t.Errorf("%q", w)
	}
	blocked := func(a string) bool { return d.Table.Decide(netip.MustParsePrefix(a+"/32"), time.Now()).Drop }
	if blocked("198.18.0.9") {
		t.Error("the list is in force before somebody agrees")
	}
	answer, err := desk.AcceptFeed("ann", "bad")
	if err != nil || !strings.HasSuffix(answer.Words, "not blocked: 4") || !blocked("198.18.0.9") || blocked("198.18.0.3") {
		t.Errorf("%+v, %v", answer, err)
	}
}
