package feeds_test

import (
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/ops/feeds"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// A feed in the config applies until it is removed from the config, and commands cannot change it. Feeds that were
// added manually are not affected.
func TestFeedIsAddedAndRemovedWithConfig(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	now := time.Now()
	const sender = "198.18.0.7"
	agent.ScoreDeliveries(sender, 10, now)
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
	if _, err := agent.Server.SetFeed("ann", control.FeedRequest{Name: "mine"}, mine); err != nil {
		t.Fatal(err)
	}
	stop := agenttest.Go(t, agent.Feeds.Run)

	list := []feeds.Feed{{Name: "bad", File: path}}
	agent.Feeds.Fetcher.Configure(list)
	wait := func(want bool) {
		t.Helper()
		for end := time.Now().Add(time.Minute); agent.Drops("198.18.0.8") != want; time.Sleep(time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("blocked: %t; %+v", !want, agent.Server.Feeds())
			}
		}
	}
	wait(true)
	if agent.Drops(sender) || !agent.Drops("198.18.9.1") {
		t.Error("a known sender is blocked, or the manual feed was removed")
	}
	var s control.Status
	warnings := map[string]string{}
	agent.Feeds.Status(&s, warnings)
	if len(warnings) > 0 || len(s.Feeds) != 2 || s.Feeds[0].From != path || len(s.Feeds[0].Senders) != 1 || s.Feeds[1].From != "" {
		t.Errorf("%+v, %v", s.Feeds, warnings)
	}
	if _, err := agent.Server.SetFeed("ann", control.FeedRequest{Name: "bad"}, mine); err == nil || !strings.Contains(err.Error(), "is defined in the config") {
		t.Errorf("SetFeed: %v", err)
	}
	if err := agent.Server.RemoveFeed("ann", "bad"); err == nil {
		t.Error("RemoveFeed removed a feed that is in the config")
	}
	if _, err := agent.Server.AcceptFeed("ann", "bad"); err == nil {
		t.Error("AcceptFeed succeeded without a pending list")
	}
	agent.Feeds.Fetcher.Configure(nil)
	wait(false)
	stop() // waits until the file is removed
	if _, err := os.Stat(agent.Feeds.Path("bad")); !os.IsNotExist(err) || !agent.Drops("198.18.9.1") {
		t.Errorf("the feed file still exists, or the manual feed was removed: %v", err)
	}
}

// A feed does not block the hosts of an allowlisted provider. A feed that covers one of the provider's networks needs
// approval.
func TestFeedDoesNotBlockAllowlistedProvider(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	if err := agent.Table.SetNever([]block.Never{
		{Prefix: netip.MustParsePrefix("198.18.4.0/22"), Rule: "spf:google.com", Sender: true},
		// This entry was verified by forward-confirmed reverse DNS.
		{Prefix: netip.MustParsePrefix("198.18.9.9/32"), Rule: "domain:yahoo.com", Sender: true},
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
		if trial := agent.Feeds.Assess(&p); trial.AllowRule != want {
			t.Errorf("%s: %q", list, trial.AllowRule)
		}
		if _, err := agent.Feeds.Put(block.FeedList{Name: "bad", Source: "x", List: p}); err != nil {
			t.Fatal(err)
		}
		for a, drop := range map[string]bool{"198.18.4.1/32": false, "198.18.5.1/32": false, "198.18.9.9/32": false, "198.18.9.8/32": true} {
			if got := agent.Table.Decide(netip.MustParsePrefix(a), time.Now()).Drop; got != drop {
				t.Errorf("%s: %s blocked: %t", list, a, got)
			}
		}
	}
}

// A feed that lists many known senders applies only after approval, and does not block them.
func TestFeedWithKnownSendersNeedsApproval(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	now := time.Now()
	for i := range 4 {
		e := maillog.Event{
			Source: netip.AddrFrom4([4]byte{198, 18, 0, byte(i)}),
			Kind:   maillog.Delivered,
			Time:   now,
			Count:  10,
			User:   uint64(i+1) << 58,
		}
		agent.History.Observe(&e, now, now, new(score.Verdict))
	}
	path := filepath.Join(t.TempDir(), "bad.txt")
	if err := os.WriteFile(path, []byte("198.18.0.0/24\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Chtimes(path, now, now.Add(-time.Hour)); err != nil {
		t.Fatal(err)
	}
	agent.Feeds.Fetcher.Configure([]feeds.Feed{{Name: "bad", File: path}})
	agenttest.Go(t, agent.Feeds.Run)
	for end := time.Now().Add(time.Minute); len(agent.Server.Feeds()) == 0 || agent.Server.Feeds()[0].Waiting == nil; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("no list is pending: %+v", agent.Server.Feeds())
		}
	}
	warnings := map[string]string{}
	agent.Feeds.Status(new(control.Status), warnings)
	if w := warnings["feed bad"]; !strings.Contains(w, "4 of the 4 senders") || !strings.Contains(w, "198.18.0.3") || !strings.Contains(w, "the feed blocks nothing until then") {
		t.Errorf("%q", w)
	}
	if agent.Drops("198.18.0.9") {
		t.Error("the feed applies before approval")
	}
	answer, err := agent.Server.AcceptFeed("ann", "bad")
	if err != nil || !strings.HasSuffix(answer.Words, "4 clients with mail credit on the list will not be blocked") || !agent.Drops("198.18.0.9") || agent.Drops("198.18.0.3") {
		t.Errorf("%+v, %v", answer, err)
	}
}
