package integration_test

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestFeedDoesNotBlockSingleIPv6AddressWithMailCredit(t *testing.T) {
	t.Parallel()
	const sender, other = "2001:db8:1::25", "2001:db8:2::25"
	agent := agenttest.New(t)

	// One accepted message gives the sender mail credit.
	var log agenttest.MailLog
	log.Printf(time.Now(), "smtpd[7]: 4AB0000001: client=unknown[%s]", sender)
	log.Printf(time.Now(), "qmgr[8]: 4AB0000001: from=<s@example.com>, size=2000, nrcpt=1 (queue active)")
	agent.ProcessLog(&log)

	list := parsePrefixes(t, sender+"/128", other+"/128")
	if _, err := agent.Feeds.SetFeed("root", control.FeedRequest{Name: "bad"}, list); err != nil {
		t.Fatal(err)
	}

	wantNotBlocked(t, agent, sender)
	wantBlocked(t, agent, other)
}
