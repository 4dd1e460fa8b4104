package pipeline

import (
	"fmt"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/logs/inputs"
)

const (
	backfillTarget = 40 * time.Second // time in which the first start tries to read the logs
	backfillGrace  = 10 * time.Second // logs that take less time are always read completely
	speedInterval  = 3 * time.Second  // time over which the speed of reading is measured

	alwaysReadPeriod = 48 * time.Hour // younger lines are read however long that takes
)

// A backfillBudget decides what the first start leaves out, so that it reaches the new lines in about backfillTarget.
//
// Lines must be scored oldest first, and their cost is not known in advance. The budget therefore measures how fast the
// timestamps advance. If the rest of a log would take too long at that speed, the oldest unread lines are skipped.
type backfillBudget struct {
	omitted omissions

	spent    time.Duration
	lastCall time.Time
	samples  map[string]speedSample // start of the current measurement, by log
}

// omissions describes what the first start leaves out. It is saved in the state file.
type omissions struct {
	Before time.Time     `json:"before"` // older lines that are still unread are skipped
	Period time.Duration `json:"period"` // total time that the skipped lines cover

	OffencesAt    time.Time `json:"offences_at"`    // when it was decided not to score old offences, or zero
	JournalBefore time.Time `json:"journal_before"` // where reading began, if the journal's size has limited that
}

// notes describes the omissions for the status, until they are older than inputs.BackfillPeriod.
func (o *omissions) notes(now time.Time) (notes []string) {
	oldest := now.Add(-inputs.BackfillPeriod)
	if o.Before.After(oldest) {
		notes = append(notes, fmt.Sprintf("to save time, the first start skipped %.1f days of the logs before %s; "+
			"clients that were active only then are unknown", o.Period.Hours()/24, hint.Time(o.Before)))
	}
	if o.OffencesAt.After(oldest) {
		notes = append(notes, "to save time, the first start skipped some offences of the last two days")
	}
	if o.JournalBefore.After(oldest) {
		notes = append(notes, "the journal is large, so the first start read it only from "+hint.Time(o.JournalBefore))
	}
	return notes
}

type speedSample struct {
	spent    time.Duration
	lineTime time.Time
}

// advance records that a log has been read up to lineTime. It returns the time before which lines must be skipped.
func (b *backfillBudget) advance(log string, lineTime, now time.Time) time.Time {
	if !b.lastCall.IsZero() {
		b.spent += min(now.Sub(b.lastCall), speedInterval) // a suspended host must not lose its whole budget
	}
	b.lastCall = now

	start, isMeasuring := b.samples[log]
	elapsed := b.spent - start.spent
	isSkipped := lineTime.Before(b.omitted.Before)
	switch {
	case isSkipped || !isMeasuring:
		b.samples[log] = speedSample{b.spent, lineTime}
	case elapsed >= speedInterval:
		b.samples[log] = speedSample{b.spent, lineTime}
		covered := min(lineTime.Sub(start.lineTime).Abs(), inputs.BackfillPeriod)
		intervalsLeft := float64(backfillTarget-b.spent) / float64(elapsed)
		b.limit(now.Sub(lineTime), time.Duration(float64(covered)*intervalsLeft), now)
	}
	return b.omitted.Before
}

// limit leaves out more if the unread period of a log exceeds the period that can be read in the remaining time.
func (b *backfillBudget) limit(unread, readable time.Duration, now time.Time) {
	if unread <= readable || b.spent < backfillGrace {
		return
	}
	if unread <= alwaysReadPeriod {
		// Offences fill the logs during an attack, and no client earns credit with them.
		b.omitted.OffencesAt = now
		return
	}

	// Skip at most half at a time, because the slow part may be a short attack.
	kept := min(max(readable, unread/2, alwaysReadPeriod), inputs.BackfillPeriod)
	b.omitted.Before = now.Add(-kept)
	b.omitted.Period += min(unread, inputs.BackfillPeriod) - kept
}
