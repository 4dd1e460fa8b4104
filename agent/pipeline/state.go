package pipeline

import (
	"bytes"
	"cmp"
	"fmt"
	"log/slog"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/enforce/probation"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/store"
)

// LoadedState holds the state that Load has read from the state file.
type LoadedState struct {
	History     *history.History
	Logins      *accounts.Tracker
	Trials      *trials.Schedule
	Checkpoints map[string][]byte // read position of each log input
	// FirstStart is the start time of the agent if no earlier agent has finished the backfill, and otherwise zero.
	FirstStart time.Time
	// HasReadRotatedLogs means that the backfill was interrupted in the current logs.
	HasReadRotatedLogs bool
}

// LoadOptions holds the arguments of Load.
type LoadOptions struct {
	StatePath string
	Scoring   config.Scoring
	Retention time.Duration // time after which login data is deleted

	State     *store.Writer
	Table     *block.Table
	Warnings  *health.Warnings
	Panics    *health.Panics
	Log       *slog.Logger
	HashLogin func(string) accounts.LoginHash // nil without a cluster

	TuneScores func(*score.Config) // nil except in tests
}

// Load fills the block table from the state file, and restores the history of clients and accounts.
func Load(o LoadOptions) (*LoadedState, error) {
	// An invalid record is skipped. All of them together cause one warning at the end.
	var invalidCount, entries int
	var firstInvalid error
	skipInvalid := func(err error) {
		invalidCount++
		firstInvalid = cmp.Or(firstInvalid, err)
	}

	checkpoints, err := o.State.Load(store.LoadFuncs{
		Entry: func(e block.Entry) {
			if _, err := o.Table.Load(e); err != nil {
				skipInvalid(err)
			}
			entries++
		},
		BadEntry: skipInvalid,
	})
	if err != nil {
		return nil, err
	}

	// Restore what the detectors know: the trials, the scores and, further down, the accounts.
	now := time.Now()
	scoring := engine.Scoring(o.Scoring, o.Table, o.State.Seed())
	scoring.TrustedNow = o.Table.TrustedNow
	if o.TuneScores != nil {
		o.TuneScores(&scoring)
	}
	loaded := &LoadedState{
		History:     history.New(scoring),
		Logins:      accounts.NewShared(o.Retention, o.HashLogin),
		Trials:      probation.NewSchedule(),
		Checkpoints: checkpoints,
	}

	if err := loaded.Trials.Restore(o.State.TakePersistedValue); err != nil {
		skipInvalid(err)
	}
	if err := loaded.Trials.Allowances.Restore(o.State.TakePersistedValues(allowance.KeyPrefix)); err != nil {
		skipInvalid(err)
	}
	loaded.Trials.Allowances.Forget(o.State.PendingScoreResets(), o.Scoring.Block.SourceOf)

	scores, err := loaded.History.Load(o.State, skipInvalid, now)
	if err != nil {
		return nil, err
	}
	o.State.RegisterScores(loaded.History)
	// In an old state file, the install time stays unknown.
	if loaded.History.InstallTime().IsZero() && entries+scores == 0 {
		loaded.History.SetInstallTime(now)
	}

	// The backfill reads the old lines once. It is due on a new installation, and if it was interrupted.
	backfill := o.State.TakePersistedValue(backfillKey)
	isNew := backfill == nil && scores == 0
	isInterrupted := bytes.Equal(backfill, []byte{backfillBegun})
	isDue := (isNew || isInterrupted) && len(checkpoints) == 0 // with a checkpoint, lines would be read twice
	loaded.HasReadRotatedLogs = bytes.Equal(backfill, []byte{backfillInCurrentLogs})
	if isDue || loaded.HasReadRotatedLogs {
		loaded.FirstStart = now
	}

	o.Panics.Guard("state record", func() {
		if err := loaded.Logins.Restore(o.State.TakePersistedValue, o.Table.TrustedNow(now)); err != nil {
			skipInvalid(err)
		}
	})
	o.State.RegisterMany(func(put func(string, []byte)) {
		loaded.Logins.Save(put, o.Table.TrustedNow(time.Now()))
	})

	if invalidCount > 0 {
		skipped := hint.Count(invalidCount, "invalid record in the state file", "invalid records in the state file")
		o.Warnings.WarnEvent("state", "skipped "+skipped, firstInvalid)
	}
	if newest := o.Table.Newest(); newest.After(now.Add(time.Minute)) {
		text := fmt.Sprintf("the system clock (%s) is behind the newest stored entry (%s); "+
			"no block expires until the clock is corrected", control.LocalTime(now), control.LocalTime(newest))
		o.Warnings.Warn("clock", text, nil)
	}
	o.Log.Info("state file loaded", "path", o.StatePath, "records", entries, "scores", scores)
	return loaded, nil
}
