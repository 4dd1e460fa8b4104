package integration_test

import (
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/ops/feeds"
)

// writeSettledList writes a list file that is old enough to be read at once, and returns its path.
func writeSettledList(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "bad.txt")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Chtimes(path, time.Time{}, time.Now().Add(-time.Hour)); err != nil {
		t.Fatal(err)
	}
	return path
}

func parsePrefixes(t *testing.T, texts ...string) (list block.Prefixes) {
	t.Helper()
	for _, text := range texts {
		if err := list.Add(netip.MustParsePrefix(text)); err != nil {
			t.Fatal(err)
		}
	}
	return list
}

func wantBlocked(t *testing.T, agent *agenttest.Agent, addrs ...string) {
	t.Helper()
	for _, addr := range addrs {
		if !agent.Drops(addr) {
			t.Errorf("%s is not blocked, want a block", addr)
		}
	}
}

func wantNotBlocked(t *testing.T, agent *agenttest.Agent, addrs ...string) {
	t.Helper()
	for _, addr := range addrs {
		if agent.Drops(addr) {
			t.Errorf("%s is blocked, want no block", addr)
		}
	}
}

// A feed in the config applies until it is removed from the config, and commands cannot change it. Feeds that were
// added manually are not affected.
func TestFeedIsAddedAndRemovedWithConfig(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	const sender, listed, listedManually = "198.18.0.7", "198.18.0.8", "198.18.9.1"
	agent.ScoreDeliveries(sender, 10, time.Now())
	path := writeSettledList(t, "198.18.0.0/24\n10.0.0.0/8\n")
	manual := parsePrefixes(t, "198.18.9.0/24")
	if _, err := agent.Server.SetFeed("ann", control.FeedRequest{Name: "mine"}, manual); err != nil {
		t.Fatal(err)
	}
	stop := agenttest.Go(t, agent.Feeds.Run)

	// The feed is added to the config.
	agent.Feeds.Fetcher.Configure([]feeds.Feed{{Name: "bad", File: path}})
	agenttest.Eventually(t, "the feed is enforced", func() bool { return agent.Drops(listed) })
	wantNotBlocked(t, agent, sender)
	wantBlocked(t, agent, listedManually)

	var status control.Status
	warnings := map[string]string{}
	agent.Feeds.Status(&status, warnings)
	if len(warnings) > 0 {
		t.Errorf("got the warnings %v, want none", warnings)
	}
	if len(status.Feeds) != 2 {
		t.Fatalf("the status has the feeds %+v, want two", status.Feeds)
	}
	if got := status.Feeds[0]; got.From != path || len(got.Senders) != 1 {
		t.Errorf("the configured feed is %+v, want it from %s with one known client", got, path)
	}
	if got := status.Feeds[1].From; got != "" {
		t.Errorf("the manual feed is from %q, want no source", got)
	}

	// Commands cannot change it.
	_, err := agent.Server.SetFeed("ann", control.FeedRequest{Name: "bad"}, manual)
	if err == nil || !strings.Contains(err.Error(), "is defined in the config") {
		t.Errorf("SetFeed returned %v, want an error that the feed is defined in the config", err)
	}
	if err := agent.Server.RemoveFeed("ann", "bad"); err == nil {
		t.Error("RemoveFeed removed a feed that is in the config")
	}
	if _, err := agent.Server.AcceptFeed("ann", "bad"); err == nil {
		t.Error("AcceptFeed succeeded without a pending list")
	}

	// The feed is removed from the config.
	agent.Feeds.Fetcher.Configure(nil)
	agenttest.Eventually(t, "the feed is no longer enforced", func() bool { return !agent.Drops(listed) })
	stop() // waits until the file is removed
	if _, err := os.Stat(agent.Feeds.Path("bad")); !os.IsNotExist(err) {
		t.Errorf("looking for the file of the removed feed returned %v, want no such file", err)
	}
	wantBlocked(t, agent, listedManually)
}

// A feed does not block the hosts of an allowlisted provider. A feed that covers one of the provider's networks needs
// approval.
func TestFeedDoesNotBlockAllowlistedProvider(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	providers := []block.Never{
		{Prefix: netip.MustParsePrefix("198.18.4.0/22"), Rule: "spf:google.com", Sender: true},
		// This entry was verified by forward-confirmed reverse DNS.
		{Prefix: netip.MustParsePrefix("198.18.9.9/32"), Rule: "domain:yahoo.com", Sender: true},
	}
	if err := agent.Table.SetNever(providers, time.Now()); err != nil {
		t.Fatal(err)
	}

	for _, tt := range []struct {
		list     []string
		wantRule string
	}{
		{[]string{"198.18.4.1/32", "198.18.5.0/24", "198.18.9.0/24"}, ""},
		{[]string{"198.18.0.0/16"}, "spf:google.com"},
	} {
		list := parsePrefixes(t, tt.list...)
		if got := agent.Feeds.Assess(&list).AllowRule; got != tt.wantRule {
			t.Errorf("Assess(%s).AllowRule = %q, want %q", tt.list, got, tt.wantRule)
		}

		if _, err := agent.Feeds.Put(block.FeedList{Name: "bad", Source: "x", List: list}); err != nil {
			t.Fatal(err)
		}
		wantNotBlocked(t, agent, "198.18.4.1", "198.18.5.1", "198.18.9.9")
		wantBlocked(t, agent, "198.18.9.8")
	}
}

// A feed that lists many known senders applies only after approval, and does not block them.
func TestFeedWithKnownSendersNeedsApproval(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	for _, sender := range []string{"198.18.0.0", "198.18.0.1", "198.18.0.2", "198.18.0.3"} {
		agent.ScoreDeliveries(sender, 10, time.Now())
	}

	path := writeSettledList(t, "198.18.0.0/24\n")
	agent.Feeds.Fetcher.Configure([]feeds.Feed{{Name: "bad", File: path}})
	agenttest.Go(t, agent.Feeds.Run)
	agenttest.Eventually(t, "the list awaits approval", func() bool {
		list := agent.Server.Feeds()
		return len(list) > 0 && list[0].Waiting != nil
	})

	warnings := map[string]string{}
	agent.Feeds.Status(new(control.Status), warnings)
	for _, want := range []string{"4 of the 4 senders", "198.18.0.3", "the feed blocks nothing until then"} {
		if got := warnings["feed bad"]; !strings.Contains(got, want) {
			t.Errorf("the warning is %q, want it to contain %q", got, want)
		}
	}
	wantNotBlocked(t, agent, "198.18.0.9")

	done, err := agent.Server.AcceptFeed("ann", "bad")
	if err != nil {
		t.Fatalf("AcceptFeed: %v", err)
	}
	if want := "4 clients with mail credit on the list will not be blocked"; !strings.HasSuffix(done.Words, want) {
		t.Errorf("AcceptFeed() = %q, want it to end with %q", done.Words, want)
	}
	wantBlocked(t, agent, "198.18.0.9")
	wantNotBlocked(t, agent, "198.18.0.3")
}
