package replay

import (
	"bytes"
	"io"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config"
)

func TestReviewCoversWholeLogAndOrdersTerminalRows(t *testing.T) {
	attack := every(time.Second, 20, atOnce(15, rcptUnknown(anyNew)), mailTo(anyNew))
	staleList := sequence(atOnce(12, rcptUnknown(anyNew)), elapse(time.Hour), mailToList(30))
	l := newManualLog(t)
	l.run(attack, elapse(20*day), attack, fromAddr(distantAddr, staleList))

	for width, wantFirst := range map[int]string{0: manualClient, 400: distantAddr} {
		var out bytes.Buffer
		opts := options{files: []string{"-"}, termWidth: width}
		r := newReplay(config.Default(), opts, strings.NewReader(joinLines(l.lines)), &out, io.Discard)
		if err := r.run(t.Context()); err != nil {
			t.Fatal(err)
		}

		wantText(t, strings.Split(out.String(), "\n")[1], wantFirst)
		wantText(t, out.String(),
			"looks like an attacker (in total: 600 unknown recipients, 40 messages accepted)",
			"may be legitimate (in total: 12 unknown recipients, 1 message accepted for 30 recipients)")
	}
}

// replaySteps returns the text output for a log with the given steps.
func replaySteps(t *testing.T, steps ...logStep) string {
	t.Helper()
	l := newManualLog(t)
	l.run(steps...)
	_, out := replayText(t, config.Default(), l.lines)
	return out
}

func TestReviewIncludesOffencesBeforeFirstMessage(t *testing.T) {
	guess := rcptUnknown(anyNew)
	out := replaySteps(t, every(time.Second, 600, guess), elapse(3*day), atOnce(3, guess), mailTo(anyNew))

	wantText(t, out, "looks like an attacker (in total: 603 unknown recipients, 1 message accepted)",
		"1 client had some accepted mail, but looks like an attacker.")
}

func TestReviewCallsNoLegitimateSenderAnAttacker(t *testing.T) {
	for seed := range uint64(5) {
		rnd := rand.New(rand.NewPCG(seed, 0))

		// mailing starts with enough errors for a block, and continues in a random order.
		mailing := func(errors, valid int, withError logStep) logStep {
			const first = 40
			steps := slices.Concat(
				slices.Repeat([]logStep{withError}, errors-first), slices.Repeat([]logStep{mailTo(anyNew)}, valid))
			rnd.Shuffle(len(steps), reflect.Swapper(steps))
			pause := time.Duration(rnd.IntN(5)) * time.Second
			rest := numbered(len(steps), func(i int) logStep { return sequence(steps[i%len(steps)], elapse(pause)) })
			return sequence(atOnce(first, withError), rest)
		}
		deleted := rcptUnknown(anyNew)
		forwarded := sequence(mailFrom("one", "anna"), mailFrom("two", "bob"), mailFrom("three", "anna"))

		for name, log := range map[string]logStep{
			"250 deleted and 50 valid": mailing(250, 50, deleted),
			"old list":                 mailing(60+rnd.IntN(300), 40+rnd.IntN(40), deleted),
			"old list of a partner":    sequence(every(day, 3, mailTo("anna")), mailing(100+rnd.IntN(500), 2, deleted)),
			"gateway under attack":     sequence(every(day, 2, forwarded), mailing(1100+rnd.IntN(500), 4, deleted)),
			"backscatter":              mailing(100+rnd.IntN(500), 1+rnd.IntN(3), rcptBounce(anyNew)),
		} {
			out := replaySteps(t, log)
			if !strings.Contains(out, "Check 1 client") || strings.Contains(out, "attacker") {
				t.Errorf("seed %d, %s: want a client to check, and no attacker, got:\n%s", seed, name, out)
			}
		}
	}
}

func TestRetriesOfOneRecipientAreNoAttack(t *testing.T) {
	out := replaySteps(t, sequence(
		atOnce(15, rcptUnknown(anyNew)), mailTo("anna"), every(10*time.Minute, 200, rcptUnknown("gone"))))

	if !strings.Contains(out, "is unclear") || strings.Contains(out, "attacker") {
		t.Errorf("want an unclear client and no attacker, got:\n%s", out)
	}
}
