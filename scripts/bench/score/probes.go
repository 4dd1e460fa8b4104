package main

import (
	"fmt"
	"strings"

	"github.com/mxshield/mxshield/scripts/loggen/traffic"
)

// The agent learns of a blocked client's connection attempts from the kernel, but replay sees only those in the log.
// The log therefore gets a probe for each dropped connection: a connect and three DNSBL rejections with the same
// timestamp. If replay reports a trial at that time, the next round admits the real session in place of the probe. When
// the simulation has settled, no probe is a trial.
//
// The real session cannot serve as the probe, because replay also scores the lines that a block would have prevented. A
// DNSBL rejection is not scored. Three fail a trial, so one round predicts all trials of a client that keeps failing.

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

		// A trial must begin at the same time as its probe did, but some sessions have no connect line.
		hasConnect := attempt.isTrial && len(lines) > 0 && strings.Contains(lines[0], ": connect from ")
		if !hasConnect {
			merged = append(merged, header+connectLine(attempt))
		}
		if !attempt.isTrial {
			rejection := header + fmt.Sprintf(probeRejection, attempt.addr)
			merged = append(merged, rejection, rejection, rejection)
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
