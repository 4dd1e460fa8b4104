//go:build linux

package e2e

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/scripts/lab"
)

// TestSpamtrapHitBlocksSource checks that one message to a spamtrap blocks its source, whether Postfix rejects the
// recipient or delivers the message. A message from the null sender causes no block.
func TestSpamtrapHitBlocksSource(t *testing.T) {
	// Of the two spamtraps, only user2 has a mailbox.
	r := newRig(t, lab.Options{}, "traps: [honeypot@example.org, user2@example.org]\n")
	r.start()
	src := lab.Sources(lab.Attack4, 4)
	rejectedSpammer, acceptedSpammer, bouncer, prober := src[0], src[1], src[2], src[3]

	// offer sends a RCPT command, but no message.
	offer := func(from netip.Addr, talk lab.Talk, recipient string) {
		r.runDictionaryAttack(from, mxAddr, lab.DictionaryOptions{Talk: talk, Recipients: 1, Rcpt: []string{recipient}})
	}

	// Start with the sources that must not be blocked, so that their lines have been read once the others are blocked.
	bounce := longTimeouts
	bounce.From = "<>"
	offer(bouncer, bounce, "<honeypot@example.org>")
	offer(bouncer, bounce, "<user2@example.org>")
	r.mustDeliver(bouncer, mxAddr, lab.LegitimateOptions{Talk: bounce, To: []string{"user2@example.org"}})
	r.mustDeliver(lab.Legitimate4, mxAddr, lab.LegitimateOptions{Messages: 2})
	// An accepted spamtrap recipient without a message does not count as a hit.
	offer(prober, longTimeouts, "<user2@example.org>")

	// One source hits a spamtrap that Postfix rejects, and another one that it delivers to.
	offer(rejectedSpammer, longTimeouts, "<HoneyPot+news@example.org>")
	recipients := []string{"user1@example.org", "user2@example.org"}
	r.mustDeliver(acceptedSpammer, mxAddr, lab.LegitimateOptions{To: recipients})

	for _, a := range []netip.Addr{rejectedSpammer, acceptedSpammer} {
		w := r.awaitBlock(a)
		expectCause(t, w, block.Trap)
		expectScope(t, w, block.ScopeMX)
		if want := "because it sent unwanted mail"; !strings.HasSuffix(w.Words, want) {
			t.Errorf("why %s = %q, want it to end with %q", a, w.Words, want)
		}
		if got, want := w.Rules(), "trap 1x"; got != want {
			t.Errorf("the rules for %s are %q, want %q", a, got, want)
		}

		// The evidence must not reveal the spamtrap.
		if w.Evidence == nil || len(w.Evidence.Samples) == 0 {
			t.Fatalf("the evidence for %s is %+v, want sample lines", a, w.Evidence)
		}
		samples := strings.ToLower(strings.Join(w.Evidence.Samples, " "))
		expectLacks(t, "the sample lines", samples, "honeypot")
		if !r.connectTimesOut(a, mxAddr) {
			t.Errorf("%s can still connect", a)
		}
	}

	r.awaitLogRead()
	r.expectNoBlockEntry("without a spamtrap hit", bouncer, prober, lab.Legitimate4)
}
