//go:build linux

package e2e

import (
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/lab"
)

// TestStatusWarnsAboutOpenRelay checks that status warns about a Postfix whose mynetworks includes the whole internet,
// and not about one that is configured correctly.
func TestStatusWarnsAboutOpenRelay(t *testing.T) {
	t.Parallel()
	const warning = "this mail server is an open relay"
	const relayDenied = "554"
	const wholeInternet, loopbackOnly = "127.0.0.0/8, 0.0.0.0/0", "127.0.0.0/8"

	t.Run(wholeInternet, func(t *testing.T) {
		r := newRig(t, lab.Options{Main: map[string]string{"mynetworks": wholeInternet}}, "")
		r.start()

		replies := r.tryToRelay()
		if strings.Contains(replies, relayDenied) {
			t.Fatalf("Postfix rejects a relay attempt, want it to relay:\n%s", replies)
		}
		r.eventually("status names the open relay", func() bool { return strings.Contains(r.warnings(), warning) })
	})

	t.Run(loopbackOnly, func(t *testing.T) {
		r := newRig(t, lab.Options{Main: map[string]string{"mynetworks": loopbackOnly}}, "")
		r.start()

		replies := r.tryToRelay()
		if !strings.Contains(replies, relayDenied) {
			t.Fatalf("Postfix relays for an unknown client, want a %s reply:\n%s", relayDenied, replies)
		}
		expectLacks(t, "warnings", r.warnings(), warning)
	})
}

// tryToRelay offers a message for another domain as an unknown client, and returns the replies, one on each line.
func (r *rig) tryToRelay() string {
	replies := r.sendCommands(lab.Legitimate4, mxAddr, longTimeouts,
		"EHLO x.example.net", "MAIL FROM:<a@example.net>", "RCPT TO:<b@elsewhere.example>", "QUIT")
	return strings.Join(replies, "\n")
}
