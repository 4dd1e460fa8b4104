package feeds_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
)

func TestFeedDoesNotBlockSingleIPv6AddressWithMailCredit(t *testing.T) {
	t.Parallel()
	const sender, other = "2001:db8:1::25", "2001:db8:2::25"
	agent := agenttest.New(t)
	var log agenttest.MailLog
	log.Printf(time.Now(), "smtpd[7]: 4AB0000001: client=unknown[%s]", sender)
	log.Printf(time.Now(), "qmgr[8]: 4AB0000001: from=<s@example.com>, size=2000, nrcpt=1 (queue active)")
	agent.ProcessLog(&log)

	var list block.Prefixes
	for _, a := range []string{sender, other} {
		if err := list.Add(netip.MustParsePrefix(a + "/128")); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := agent.Feeds.SetFeed("root", control.FeedRequest{Name: "bad"}, list); err != nil {
		t.Fatal(err)
	}

	for a, want := range map[string]bool{sender: false, other: true} {
		if got := agent.Drops(a); got != want {
			t.Errorf("%s is blocked: %t, want %t", a, got, want)
		}
	}
}
