//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/mxshield/mxshield/scripts/internal/delivery"
	"github.com/mxshield/mxshield/scripts/internal/harness"
)

// This file runs the busy situations, in which there is no attack but legitimate mail fills the server. mxshield must
// not block any sender there, and must let about as many messages through on their first attempt as the server alone.

// maxFirstAttemptLoss is by how many percentage points mxshield may lower the share of the messages that are delivered
// on the first attempt.
const maxFirstAttemptLoss = 2

// A busyComparison is one of delivery.BusySituations with the results of all its runs.
type busyComparison struct {
	name          string
	with, without []delivery.BusyResult // one for each run, with and without mxshield
	err           error
}

func (b *busyComparison) situation() delivery.Situation { return delivery.BusySituations[b.name] }

// runBusy runs the situations side by side, as often as -runs says.
func runBusy(ctx context.Context, busy []*busyComparison, agentPath string) {
	for run := range *runs {
		var round []*comparison
		for _, b := range busy {
			round = append(round, &comparison{name: fmt.Sprint(b.name, "-", run+1), situation: b.situation()})
		}
		runAll(ctx, round, agentPath)

		for i, b := range busy {
			b.with = append(b.with, round[i].with.Busy)
			b.without = append(b.without, round[i].without.Busy)
			b.err = errors.Join(b.err, round[i].err)
		}
	}
}

func firstAttempts(r delivery.BusyResult) int { return r.FirstAttempt }

// verify returns an error if any run has a block or a message that did not arrive exactly once, or if the median of the
// first attempts is too low.
func (b *busyComparison) verify() error {
	if b.err != nil {
		return b.err
	}
	for _, r := range slices.Concat(b.with, b.without) {
		if r.Duplicated+r.Undelivered+r.Blocks > 0 {
			return fmt.Errorf("a run has %d duplicated and %d undelivered messages and %d blocks, want none",
				r.Duplicated, r.Undelivered, r.Blocks)
		}
	}

	got := harness.Median(harness.Sorted(b.with, firstAttempts))
	want := harness.Median(harness.Sorted(b.without, firstAttempts))
	want -= b.situation().Backlog.Messages() * maxFirstAttemptLoss / 100
	if got < want {
		return fmt.Errorf("%d messages were delivered on the first attempt, want at least %d", got, want)
	}
	return nil
}

// reportBusy prints the table of the busy situations, and returns their failures.
func reportBusy(w io.Writer, busy []*busyComparison) error {
	fmt.Fprintln(w, "| | Messages | First attempt | Duplicated | Undelivered | Users | Users, first attempt | "+
		"Blocks | Floods detected |")
	fmt.Fprintln(w, "|---|"+strings.Repeat("--:|", 8))

	var errs []error
	for _, b := range busy {
		if b.err == nil {
			b.printRow(w, "with", b.with)
			b.printRow(w, "without", b.without)
		}
		if err := b.verify(); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", b.name, err))
		}
	}
	return errors.Join(errs...)
}

// printRow prints the median and range of each column. side is "with" or "without".
func (b *busyComparison) printRow(w io.Writer, side string, results []delivery.BusyResult) {
	fmt.Fprintf(w, "| %s, %s mxshield |", b.name, side)
	for _, value := range []func(delivery.BusyResult) int{
		func(delivery.BusyResult) int { return b.situation().Backlog.Messages() },
		firstAttempts,
		func(r delivery.BusyResult) int { return r.Duplicated },
		func(r delivery.BusyResult) int { return r.Undelivered },
		func(delivery.BusyResult) int { return b.situation().Users },
		func(r delivery.BusyResult) int { return r.UsersFirstAttempt },
		func(r delivery.BusyResult) int { return r.Blocks },
		func(r delivery.BusyResult) int { return r.Floods },
	} {
		fmt.Fprintf(w, " %s |", harness.FormatSpread(results, value, strconv.Itoa))
	}
	fmt.Fprintln(w)
}
