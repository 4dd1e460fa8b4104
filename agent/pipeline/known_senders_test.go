package pipeline_test

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/logs/stream"
)

// batchAt returns a batch of Postfix messages that were logged at the given time.
func batchAt(at time.Time, messages ...string) *stream.Batch {
	b := &stream.Batch{Input: "file:/log", Checkpoint: []byte("1")}
	for _, m := range messages {
		b.Lines = append(b.Lines, []byte(at.UTC().Format("2006-01-02T15:04:05.000000Z")+" mx1 postfix/"+m))
	}
	return b
}

// sentStatus is the end of Postfix's line about a successful delivery.
const sentStatus = "delay=0.1, delays=0/0/0/0.1, dsn=2.0.0, status=sent (250 2.0.0 ok)"

func TestKnownSendersSurviveRestart(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t, agenttest.WithSpamtrap)
	process := func(at time.Time, messages ...string) { agent.Pipeline.Process(batchAt(at, messages...)) }
	n := 0
	deliver := func(at time.Time, source string) {
		n++
		id := fmt.Sprintf("4ZkQ%dz", n)
		process(at,
			fmt.Sprintf("smtpd[7]: %s: client=mail.example.net[%s]", id, source),
			fmt.Sprintf("qmgr[8]: %s: from=<news%d@example.net>, size=2000, nrcpt=1 (queue active)", id, n),
			fmt.Sprintf("lmtp[9]: %s: to=<reader%d@example.org>, relay=mx1[private/lmtp], %s", id, n, sentStatus))
	}

	// One server delivers on twelve days and another on one, and a user logs in daily.
	const login = "sasl_method=PLAIN, sasl_username=reader1@example.org"
	now := time.Now()
	for day := range 12 {
		at := now.AddDate(0, 0, day-12)
		deliver(at, "192.0.2.1")
		if day == 3 {
			deliver(at, "192.0.2.2")
		}
		process(at, fmt.Sprintf("smtpd[7]: 4F00000A%02d: client=home[203.0.113.4], %s", day, login))
	}

	// The user sends a message to a third server.
	process(now, "smtpd[7]: 4F00000B01: client=home[203.0.113.5], "+login)
	process(now, "qmgr[8]: 4F00000B01: from=<reader1@example.org>, size=2000, nrcpt=1 (queue active)")
	process(now, "smtp[9]: 4F00000B01: to=<friend@example.net>, relay=mx.example.net[198.51.100.3]:25, "+sentStatus)

	agent.History.Senders.ForceSave()
	agent.Commit(t)

	for when, a := range map[string]*agenttest.Agent{"before the restart": agent, "after it": agent.Restart(t)} {
		for source, want := range map[string]string{
			"192.0.2.1":    "mail accepted on 12 days",
			"192.0.2.2":    "",
			"203.0.113.4":  "local users log in from it",
			"198.51.100.3": "receives mail from local users",
			"192.0.2.3":    "",
		} {
			if got := a.History.Senders.Lookup(netip.MustParseAddr(source), now).String(); got != want {
				t.Errorf("%s: Lookup(%s) = %q, want %q", when, source, got, want)
			}
		}
	}
}
