package main

import (
	"fmt"
	"strings"

	"github.com/mxshield/mxshield/scripts/loggen/traffic"
)

// From time to time, the agent lets one connection of a blocked client through, as a chance to end its block. This is
// called a trial. A running agent learns of the client's attempts from the kernel, but its replay command sees only the
// log, in which dropped connections leave no trace.
//
// So the simulated log gets a probe for each dropped connection: a connect line and three DNSBL rejections, all with
// the same timestamp. If replay reports a trial at that time, the next round of the simulation admits the real session
// in place of the probe. When the simulation has settled, no probe is a trial.
//
// The real session cannot serve as the probe, because replay would score its lines although the block prevents them. A
// DNSBL rejection is not scored. Three of them make a trial fail, so the block continues, and a single round finds all
// trials of a client that keeps failing.

const probeRejection = "postfix/smtpd[1]: NOQUEUE: reject: RCPT from unknown[%s]: 554 5.7.1 Service unavailable; " +
	"Client host [%[1]s] blocked using probe.example.net; " +
	"from=<s@example.net> to=<u0@example.org> proto=ESMTP helo=<example.net>"

// withProbes merges the lines for the attempts into a log. Both must be in chronological order.
func withProbes(lines []string, attempts []blockedAttempt) []string {
	merged := make([]string, 0, len(lines)+4*len(attempts))
	for _, attempt := range attempts {
		header := traffic.LineHeader(attempt.at)
		for len(lines) > 0 && lines[0] < header { // timestamps sort as text
			merged = append(merged, lines[0])
			lines = lines[1:]
		}

		if !attempt.isTrial {
			rejection := header + fmt.Sprintf(probeRejection, attempt.addr)
			merged = append(merged, header+connectLine(attempt), rejection, rejection, rejection)
			continue
		}

		// The real session of the trial follows. It must begin at the same time as its probe did, so it needs a
		// connect line, which some sessions lack.
		hasConnect := len(lines) > 0 && strings.Contains(lines[0], ": connect from ")
		if !hasConnect {
			merged = append(merged, header+connectLine(attempt))
		}
	}
	return append(merged, lines...)
}

func connectLine(a blockedAttempt) string {
	program := "postfix/smtpd"
	if a.login {
		program = "postfix/submission/smtpd"
	}
	return fmt.Sprintf("%s[1]: connect from unknown[%s]", program, a.addr)
}
