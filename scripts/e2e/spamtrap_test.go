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
	r := newRig(t, lab.Options{}, "traps: [honeypot@example.org, user2@example.org]\n")
	r.start()
	src := lab.Sources(lab.Attack4, 4)
	offer := func(from netip.Addr, talk lab.Talk, recipient string) {
		r.runDictionaryAttack(from, mxAddr, lab.DictionaryOptions{Talk: talk, Recipients: 1, Rcpt: []string{recipient}})
	}

	// Start with the sources that must not be blocked, so that their lines have been read once the others are blocked.
	bounce := lab.Talk{Reply: shortTimeouts.Reply, From: "<>"}
	offer(src[2], bounce, "<honeypot@example.org>")
	offer(src[2], bounce, "<user2@example.org>")
	r.mustDeliver(src[2], mxAddr, lab.LegitimateOptions{Talk: bounce, To: []string{"user2@example.org"}})
	r.mustDeliver(lab.Legitimate4, mxAddr, lab.LegitimateOptions{Messages: 2})
	// An accepted spamtrap recipient without a message does not count as a hit.
	offer(src[3], shortTimeouts, "<user2@example.org>")

	// One source hits a spamtrap that Postfix rejects, and another one that it delivers to.
	offer(src[0], shortTimeouts, "<HoneyPot+news@example.org>")
	r.mustDeliver(src[1], mxAddr, lab.LegitimateOptions{To: []string{"user1@example.org", "user2@example.org"}})
	for _, a := range src[:2] {
		w := r.awaitBlock(a)
		expectCause(t, w, block.Trap)
		expectScope(t, w, block.ScopeMX)
		if want := "because it sent unwanted mail"; !strings.HasSuffix(w.Words, want) {
			t.Errorf("why %s = %q, want it to end with %q", a, w.Words, want)
		}
		if got, want := w.Rules(), "trap 1x"; got != want {
			t.Errorf("the rules for %s are %q, want %q", a, got, want)
		}

		if w.Evidence == nil || len(w.Evidence.Samples) == 0 {
			t.Fatalf("the evidence for %s is %+v, want sample lines", a, w.Evidence)
		}
		expectLacks(t, "the sample lines", strings.ToLower(strings.Join(w.Evidence.Samples, " ")), "honeypot")
		if !r.connectTimesOut(a, mxAddr) {
			t.Errorf("%s can still connect", a)
		}
	}

	r.awaitLogRead()
	r.expectNoBlockEntry("without a spamtrap hit", src[2], src[3], lab.Legitimate4)
}
