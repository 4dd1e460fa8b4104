package pipeline_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/logs/logtest"
)

// futureLog returns n copies of some lines of Postfix, dated evenly from 10 minutes to 14 hours ahead. A # in a line
// stands for the number of the copy.
func futureLog(n int, lines ...string) string {
	const first, last = 10 * time.Minute, 14 * time.Hour
	var text strings.Builder
	for i := range n {
		at := time.Now().Add(first + (last-first)/time.Duration(n)*time.Duration(i))
		for _, line := range lines {
			line = strings.ReplaceAll(line, "#", fmt.Sprintf("%04d", i))
			fmt.Fprintf(&text, "%s mx postfix/%s\n", at.Format(time.RFC3339), line)
		}
	}
	return text.String()
}

// The last hours of a log are in the future if its time zone is ahead of the host's.
func TestBacklogFromFutureIsNoBurst(t *testing.T) {
	t.Parallel()
	const (
		client   = "192.0.2.9"
		accepted = "smtpd[7]: 4B#: client=unknown[" + client + "]"
		queued   = "qmgr[8]: 4B#: from=<s@example.net>, size=9, nrcpt=1 (queue active)"
		rejected = "smtpd[7]: NOQUEUE: reject: RCPT from unknown[" + client + "]: "
		envelope = "; from=<s#@example.net> to=<u#@example.org> proto=ESMTP helo=<h>"
	)

	for name, tt := range map[string]struct {
		log                      string
		wantMessages, wantLogins uint32
	}{
		"unknown recipients": {log: futureLog(28, rejected+"550 5.1.1 <u#@example.org>: Recipient address rejected: "+
			"User unknown in local recipient table"+envelope)},
		"other rejections": {log: futureLog(800, rejected+"554 5.7.1 <unknown["+client+"]>: Client host rejected: "+
			"Access denied"+envelope)},
		"health checks": {log: futureLog(800, "smtpd[7]: disconnect from unknown["+client+"] quit=1 commands=1")},
		"bounces": {log: futureLog(28, accepted, queued, "local[9]: 4B#: to=<u#@example.org>, relay=local, delay=0, "+
			`delays=0/0/0/0, dsn=5.1.1, status=bounced (unknown user: "u#")`, "qmgr[8]: 4B#: removed")},
		"accepted mail": {log: futureLog(28, accepted, queued), wantMessages: 28},
		"logins":        {log: futureLog(1, accepted+", sasl_method=PLAIN, sasl_username=anna"), wantLogins: 1},
		"wrong passwords": {log: futureLog(160, "submission/smtpd[#]: warning: unknown["+client+"]: "+
			"SASL LOGIN authentication failed: (reason unavailable), sasl_username=anna")},
	} {
		for _, start := range []string{"first", "rotated", "later"} {
			t.Run(name+" "+start, func(t *testing.T) {
				a := readBacklog(t, start, tt.log)

				status, _ := a.LookupScore(netip.MustParseAddr(client), time.Now())
				got := status.Evidence
				if a.Drops(client) || got.Score > 0 {
					t.Errorf("blocked: %t, score: %.0f; want no block and no points", a.Drops(client), got.Score)
				}
				if got.Accepted != tt.wantMessages || got.Logins != tt.wantLogins {
					t.Errorf("credit for %d messages and %d logins, want %d and %d",
						got.Accepted, got.Logins, tt.wantMessages, tt.wantLogins)
				}
			})
		}
	}
}

// readBacklog returns an agent that has found text in its log. It has done so at its "first" start, at its first start
// in a "rotated" log, or at a "later" start.
func readBacklog(t *testing.T, start, text string) *agenttest.Agent {
	name := "mail.log"
	if start == "rotated" {
		name = "mail.log.1"
	}

	if start != "later" {
		a := newAgentWithLog(t, name, text)
		readLogs(t.Context(), t, a)
		return a
	}

	a := newAgentWithLog(t, name, attackLog(pastAttacker, 1, time.Hour, time.Hour))
	readLogs(t.Context(), t, a)
	logtest.AppendTo(t, a.Config.Logs.Inputs[0].File, text)
	a = a.Restart(t)
	readLogs(t.Context(), t, a)
	return a
}

func TestLiveLinesAndRecentBacklogCauseBlocks(t *testing.T) {
	t.Parallel()
	for _, lead := range []time.Duration{0, 7 * time.Minute, 14 * time.Hour} {
		// The clock of the backlog is only slightly fast.
		a := newAgentWithLog(t, "mail.log", attackLog(pastAttacker, 30, -time.Minute, -time.Minute))
		run := logtest.Start(t, a.Inputs.All[0], nil)
		for !run.Last.CaughtUp {
			a.Pipeline.Process(new(run.CommitNext()))
		}

		logtest.AppendTo(t, a.Config.Logs.Inputs[0].File, attackLog(liveAttacker, 30, -lead, -lead))
		for len(run.Lines) < 60 {
			a.Pipeline.Process(new(run.CommitNext()))
		}

		if !a.Drops(pastAttacker) || !a.Drops(liveAttacker) {
			t.Errorf("new lines %s ahead: past attacker blocked: %t, live attacker blocked: %t; want both",
				lead, a.Drops(pastAttacker), a.Drops(liveAttacker))
		}
	}
}

// Rejected spam that is no longer marked as spam would count as one of the two rejections that a DNSBL block needs.
func TestRejectionInBacklogFromFutureIsNoEvidenceOfListing(t *testing.T) {
	const (
		envelope = "; from=<s@example.net> to=<u@example.org> proto=ESMTP helo=<h>"
		spam     = "cleanup[6]: 4B#: milter-reject: END-OF-MESSAGE from unknown[192.0.2.9]: 5.7.1 Spam message rejected"
		listing  = "smtpd[7]: NOQUEUE: reject: RCPT from unknown[192.0.2.9]: 554 5.7.1 <u@example.org>: " +
			"Recipient address rejected: Your IP address is listed in a DNSBL"
	)

	forBothLogs(t, func(t *testing.T, s *simulation, read func(string)) {
		read(futureLog(1, spam+envelope, listing+envelope))
		wantEqual(t, "the number of events", len(s.observer.events), 2)
		for _, e := range s.observer.events {
			wantEqual(t, "Unexplained", e.Unexplained, false)
			wantEqual(t, "MentionsDNSBL", e.MentionsDNSBL, false)
		}
	})
}
