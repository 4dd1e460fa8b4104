package cluster_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/daemon"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

// retryFromOffice logs a week of daily logins from a client, and then logs many failures under another name.
func retryFromOffice(n *agenttest.Node, login, client string) {
	for days := 7; days >= 0; days-- {
		at := time.Now().UTC().AddDate(0, 0, -days).Format(time.RFC3339)
		n.AppendLog(fmt.Sprintf("%s mx dovecot: imap-login: Login: user=<staff@example.org>, method=PLAIN, rip=%s, "+
			"lip=192.0.2.11, mpid=7, TLS, session=<s>\n", at, client))
	}

	failure := fmt.Sprintf("%s mx dovecot: imap-login: Disconnected (auth failed, 1 attempts in 2 secs): user=<%s>, "+
		"method=PLAIN, rip=%s, lip=192.0.2.11, TLS, session=<f>\n", logTime(), login, client)
	n.AppendLog(strings.Repeat(failure, 200))
}

func TestOfficeIsBlockedOnlyForGuessesAtAccountOfPeer(t *testing.T) {
	t.Parallel()
	const office, guesser, guesserWithoutDomain = "198.18.1.1", "198.18.2.1", "198.18.3.1"
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, mx2 := c.Add(defaultConfig), c.Add(defaultConfig)
	c.AwaitMembers()
	logIn(mx2, "anna@example.org", "203.0.113.7")

	retryFromOffice(mx1, "scanner@example.org", office)
	retryFromOffice(mx1, "anna@example.org", guesser)
	retryFromOffice(mx1, "anna", guesserWithoutDomain)

	for _, client := range []string{guesser, guesserWithoutDomain} {
		mx1.Await("the block of "+client, func() bool { return mx1.Why(client).Decision.Drop })
	}
	mx1.Await("the incident", func() bool { return len(account(mx1, "scanner@example.org").Cases) == 1 })
	if mx1.Why(office).Decision.Drop {
		t.Error("the office is blocked, want no block")
	}
}
