package replay

import (
	"fmt"
	"io"
	"math"
	"net/netip"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file has the steps that replay the log of a claim and check the result. See manual_claims_test.go.

// These are the four scores of a client.
const (
	inDictionary = rules.CategoryDictionary
	inSpam       = rules.CategorySpam
	inProtocol   = rules.CategoryProtocol
	inBruteForce = rules.CategoryBruteForce
)

var allScores = []rules.Category{inDictionary, inSpam, inProtocol, inBruteForce}

// replayed returns the result of replaying the lines so far. The replay has no resolver, so it makes no DNS queries.
func (l *manualLog) replayed() *replay {
	if l.result != nil {
		return l.result
	}
	cfg, err := config.Parse("test", []byte(l.config))
	if err != nil {
		l.t.Fatal(err)
	}

	o := options{files: []string{"-"}, trustDNSBLs: true}
	l.result = newReplay(cfg, o, strings.NewReader(strings.Join(l.lines, "\n")), io.Discard, io.Discard)
	if err := l.result.run(l.t.Context()); err != nil {
		l.t.Fatal(err)
	}
	return l.result
}

// evidence returns the client's evidence at the current time of the log.
func (l *manualLog) evidence() *score.Evidence {
	standing := l.replayed().history.Standing(netip.MustParseAddr(l.client), l.at)
	return &standing.Evidence
}

// points returns a score of the client. The evidence rounds it to whole points, unless it is positive and the highest.
func (l *manualLog) points(c rules.Category) float64 {
	evidence := l.evidence()
	for i, b := range evidence.Breakdowns() {
		if b.Category != c.String() {
			continue
		}
		if i == 0 && evidence.Score > 0 && math.Round(evidence.Score) == b.Points {
			return evidence.Score
		}
		return b.Points
	}
	return 0
}

// describe returns the client's evidence and the last blocks, for the message of a failed check.
func (l *manualLog) describe() string {
	evidence := l.evidence()
	text := fmt.Sprintf("%s after %s: %s", l.client, l.at.Sub(manualStart), evidence.Describe())
	for _, b := range evidence.Breakdowns() {
		text += "\n" + b.Describe()
	}
	blocks := l.replayed().blocks
	for _, b := range blocks[max(0, len(blocks)-3):] {
		text += fmt.Sprintf("\nblock of %s after %s: %s", b.Prefix, b.BlockedAt.Sub(manualStart), b.Evidence)
	}
	return text
}

// check returns a step that fails the test if f returns a problem. A step runs long after it was created, so the
// message names the line of the table that created it.
func check(f func(l *manualLog) (problem string)) logStep {
	var position string
	for depth := 1; position == ""; depth++ {
		_, file, line, _ := runtime.Caller(depth)
		if name := filepath.Base(file); name != "manual_checks_test.go" {
			position = fmt.Sprintf("%s:%d", name, line)
		}
	}

	return func(l *manualLog) {
		if problem := f(l); problem != "" {
			l.t.Errorf("%s: %s\n%s", position, problem, l.describe())
		}
	}
}

// mismatch describes the difference between two values, or returns "" if they are equal.
func mismatch[T comparable](what string, got, want T) string {
	if got == want {
		return ""
	}
	return fmt.Sprintf("%s: got %v, want %v", what, got, want)
}

func roundPoints(points float64) float64 { return math.Round(points*100) / 100 }

func hasPoints(c rules.Category, want float64) logStep {
	return check(func(l *manualLog) string { return mismatch("points", roundPoints(l.points(c)), want) })
}

// adds runs steps, and checks by how many points they change a score.
func adds(c rules.Category, want float64, steps ...logStep) logStep {
	return check(func(l *manualLog) string {
		before := l.points(c)
		l.run(steps...)

		got := l.points(c) - before
		const tolerance = 0.02 // a trace of old credit may have been rounded away in before
		if math.Abs(got-want) > tolerance {
			return mismatch("added points", roundPoints(got), want)
		}
		return ""
	})
}

// addsNothing runs steps, and checks that the replay recognizes an event in their lines but changes no score.
func addsNothing(steps ...logStep) logStep {
	scores := func(l *manualLog) (points [4]float64) {
		for i, c := range allScores {
			points[i] = roundPoints(l.points(c))
		}
		return points
	}
	return check(func(l *manualLog) string {
		before := scores(l)
		events := l.replayed().eventCount
		l.run(steps...)

		if l.replayed().eventCount == events {
			return "got no event from the lines, want one that adds no points"
		}
		return mismatch("scores", scores(l), before)
	})
}

// hasEvents checks the number of events of one kind in the client's evidence.
func hasEvents(kind maillog.Kind, want uint32) logStep {
	return check(func(l *manualLog) string { return mismatch(kind.String(), l.evidence().Counts[kind], want) })
}

// showsEvidence checks that the client's evidence contains a text.
func showsEvidence(want string) logStep {
	return check(func(l *manualLog) string {
		if strings.Contains(l.describe(), want) {
			return ""
		}
		return fmt.Sprintf("the evidence lacks %q", want)
	})
}

// These steps tell the three kinds of client apart by the points for two protocol errors. The client must have no
// credit in that score.

func hasUsers() logStep  { return branch(adds(inProtocol, 0, smtpError, smtpError)) }
func isKnown() logStep   { return branch(adds(inProtocol, 10, smtpError, smtpError)) }
func isUnknown() logStep { return branch(adds(inProtocol, 20, smtpError, smtpError)) }

// hasBlocks checks the number of blocks in the whole log.
func hasBlocks(want int) logStep {
	return check(func(l *manualLog) string { return mismatch("blocks", len(l.replayed().blocks), want) })
}

// blockedBetween repeats steps with a pause, and checks that a run from number first to number last causes a block.
func blockedBetween(first, last int, pause time.Duration, steps ...logStep) logStep {
	return check(func(l *manualLog) string {
		before := len(l.replayed().blocks)
		if first > 1 {
			l.run(every(pause, first-1, steps...), elapse(pause))
		}

		if len(l.replayed().blocks) > before {
			return fmt.Sprintf("got a block within %d runs, want none before run %d", first-1, first)
		}

		l.run(every(pause, last-first+1, steps...))
		return mismatch(fmt.Sprintf("blocks by run %d", last), len(l.replayed().blocks)-before, 1)
	})
}

// noPause is the pause between steps that happen in the same second.
const noPause = 0

// causesBlock runs steps, and checks that they cause one block.
func causesBlock(steps ...logStep) logStep { return blockedAt(1, noPause, steps...) }

// blockedAt repeats steps with a pause, and checks that run number n causes a block and no earlier run does.
func blockedAt(n int, pause time.Duration, steps ...logStep) logStep {
	return blockedBetween(n, n, pause, steps...)
}

// blockedWithin checks that n events cause a block even if all but the last are as old as the period allows, and that
// they cause none if those are as old as tooLong.
func blockedWithin(n int, period, tooLong time.Duration, event logStep) logStep {
	return sequence(atOnce(n-1, event), hasBlocks(0),
		branch(elapse(period), event, hasBlocks(1)),
		branch(elapse(tooLong), event, hasBlocks(0)))
}

// neverBlocked repeats steps with a pause for 12 hours, or eight half-lives, and checks that there is no block.
func neverBlocked(pause time.Duration, steps ...logStep) logStep {
	return branch(every(pause, int(12*time.Hour/pause), steps...), hasBlocks(0))
}

// checkLastBlock is like check for a property of the latest block.
func checkLastBlock(f func(b *simulatedBlock) (problem string)) logStep {
	return check(func(l *manualLog) string {
		blocks := l.replayed().blocks
		if len(blocks) == 0 {
			return "got no block, want one"
		}

		// The blocks are sorted by time and address. Within one second, a wider block follows the narrower ones.
		last := blocks[0]
		for _, b := range blocks {
			if b.BlockedAt.After(last.BlockedAt) || b.Prefix.Bits() <= last.Prefix.Bits() {
				last = b
			}
		}
		return f(last)
	})
}

func blockCovers(prefix string) logStep {
	return checkLastBlock(func(b *simulatedBlock) string { return mismatch("prefix", b.Prefix.String(), prefix) })
}

func blockCloses(scope block.Scope) logStep {
	return checkLastBlock(func(b *simulatedBlock) string { return mismatch("ports", b.Scope, scope) })
}

func blockLasts(d time.Duration) logStep {
	return checkLastBlock(func(b *simulatedBlock) string { return mismatch("duration", b.Until.Sub(b.BlockedAt), d) })
}

func blockIsLifted(want bool) logStep {
	return checkLastBlock(func(b *simulatedBlock) string { return mismatch("lifted", !b.Lifted.IsZero(), want) })
}

// blockHasTrials checks the minutes before each trial of the last block.
func blockHasTrials(minutes ...int) logStep {
	return checkLastBlock(func(b *simulatedBlock) string {
		return mismatch("minutes before each trial", fmt.Sprint(pauses(b)), fmt.Sprint(minutes))
	})
}

// exemptBy runs steps on a copy of the log, and checks that a gate prevents the block that they would cause.
func exemptBy(gate *engine.Gate, steps ...logStep) logStep {
	return branch(sequence(steps...), hasBlocks(0), check(func(l *manualLog) string {
		for prefix, exemption := range l.replayed().exemptSources {
			if prefix.Contains(netip.MustParseAddr(l.client)) {
				return mismatch("exemption", exemption.Gate, gate.Name)
			}
		}
		return "got no exemption, want " + gate.Name
	}))
}

// notExempt runs steps on a copy of the log, and checks that they cause a block.
func notExempt(steps ...logStep) logStep { return branch(causesBlock(steps...)) }

// hasNotice checks that the replay has raised a warning.
func hasNotice(key string) logStep {
	return check(func(l *manualLog) string {
		found := slices.ContainsFunc(l.replayed().notices, func(n score.Notice) bool { return n.Key == key })
		return mismatch("warning "+key, found, true)
	})
}

// forPeriods checks that the scorer remembers an event until the end of the period after the event's own. The event
// happens at the start of a period, and on a copy of the log in its last minute.
func forPeriods(period time.Duration, event, remembered, forgotten logStep) logStep {
	outcome := sequence(
		branch(advanceTo(2*period-time.Minute), otherTraffic, remembered),
		branch(advanceTo(2*period), otherTraffic, forgotten))
	return sequence(branch(event, outcome), branch(advanceTo(period-time.Minute), event, outcome))
}

// forTwoToFourWeeks is forPeriods for the scorer's lists of recent names.
func forTwoToFourWeeks(event, remembered, forgotten logStep) logStep {
	return forPeriods(14*day, event, remembered, forgotten)
}
