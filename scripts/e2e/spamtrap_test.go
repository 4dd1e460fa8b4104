//go:build linux

package e2e

import (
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
	ctx := t.Context()
	src := lab.Sources(lab.Attack4, 4)
	bounce := lab.Talk{Reply: shortTimeouts.Reply, From: "<>"}

	// Start with the sources that must not be blocked, so that their lines have been read once the others are blocked.
	for _, rcpt := range []string{"<honeypot@example.org>", "<user2@example.org>"} {
		lab.RunDictionaryAttack(ctx, r.topology.Net, src[2], mxAddr, lab.DictionaryOptions{Talk: bounce, Recipients: 1, Rcpt: []string{rcpt}})
	}
	if h := lab.SendLegitimateMail(ctx, r.topology.Net, src[2], mxAddr, lab.LegitimateOptions{Talk: bounce, To: []string{"user2@example.org"}}); h.Accepted != 1 {
		t.Fatalf("the bounce: %+v", h)
	}
	if h := lab.SendLegitimateMail(ctx, r.topology.Net, lab.Legitimate4, mxAddr, lab.LegitimateOptions{Messages: 2}); h.Accepted != 2 {
		t.Fatalf("legitimate sender: %+v", h)
	}
	// An accepted spamtrap recipient without a message does not count as a hit.
	lab.RunDictionaryAttack(ctx, r.topology.Net, src[3], mxAddr, lab.DictionaryOptions{Talk: shortTimeouts, Recipients: 1, Rcpt: []string{"<user2@example.org>"}})

	lab.RunDictionaryAttack(ctx, r.topology.Net, src[0], mxAddr, lab.DictionaryOptions{Talk: shortTimeouts, Recipients: 1, Rcpt: []string{"<HoneyPot+news@example.org>"}})
	if h := lab.SendLegitimateMail(ctx, r.topology.Net, src[1], mxAddr, lab.LegitimateOptions{To: []string{"user1@example.org", "user2@example.org"}}); h.Accepted != 1 {
		t.Fatalf("the message to a spamtrap: %+v", h)
	}
	for i, s := range src[:2] {
		w := r.awaitBlock(s)
		if w.Decision.By.Cause != block.Trap || w.Decision.Scope != block.ScopeMX || !strings.HasSuffix(w.Words, "because it sent unwanted mail") || w.Rules() != "trap 1x" {
			t.Errorf("source %d: %s", i, w.Words)
		}
		if w.Evidence == nil || len(w.Evidence.Samples) == 0 || strings.Contains(strings.ToLower(strings.Join(w.Evidence.Samples, " ")), "honeypot") {
			t.Errorf("source %d: the evidence is empty or reveals the spamtrap: %+v", i, w.Evidence)
		}
		if !r.connectTimesOut(s, mxAddr) {
			t.Errorf("source %d can still connect", i)
		}
	}
	r.awaitLogRead()
	for _, a := range append(src[2:], lab.Legitimate4) {
		if w := r.why(a); w.Decision.Drop {
			t.Errorf("%s", w.Words)
		}
	}
}
