package pipeline

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/known"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/agent/internal/store"
)

// LoadedState holds the state that Load has read from the state file.
type LoadedState struct {
	KnownSenders *known.Sources
	Checkpoints  map[string][]byte // read position of each log input

	scorer           *score.Scorer
	savedInstallTime []byte
	isFirstStart     bool // the agent has never run before; see Backfill
}

// LoadOptions holds the arguments of Load.
type LoadOptions struct {
	Config   *config.Config
	State    *store.Writer
	Table    *block.Table
	Warnings *health.Warnings
	Log      *slog.Logger
	// ShouldWaitForPeers reports whether the decision to block a source must wait for the scores that other nodes have
	// for it. It is used only in a cluster.
	ShouldWaitForPeers func(source netip.Prefix, now time.Time) bool
}

// Load fills the block table from the state file, and creates the scorer and the known senders with their saved state.
func Load(o LoadOptions) (*LoadedState, error) {
	var bad, entries int
	var firstBad error
	reject := func(err error) {
		if bad++; firstBad == nil {
			firstBad = err
		}
	}
	checkpoints, err := o.State.Load(store.LoadFuncs{
		Entry: func(e block.Entry) {
			if _, err := o.Table.Load(e); err != nil {
				reject(err)
			}
			entries++
		},
		BadEntry: reject,
	})
	if err != nil {
		return nil, err
	}
	now := time.Now()
	l := &LoadedState{KnownSenders: known.New(o.State.Seed()), Checkpoints: checkpoints, scorer: newScorer(&o), savedInstallTime: o.State.TakePersistedValue(installTimeKey)}
	scores, err := loadScores(l.scorer, o.State, reject)
	if err != nil {
		return nil, err
	}
	if len(l.savedInstallTime) == 8 {
		l.scorer.SetInstallTime(parseInstallTime(l.savedInstallTime))
	} else if entries+scores == 0 { // only for a new state file; in an old one the install time stays unknown
		l.scorer.SetInstallTime(now)
	}
	l.scorer.ResetMany(o.State.PendingScoreResets())
	l.isFirstStart = o.State.TakePersistedValue(backfillKey) == nil && len(checkpoints) == 0 && l.scorer.Len() == 0
	if err := l.loadKnownSenders(o.State, o.Table.TrustedNow(now)); err != nil {
		reject(err)
	}
	l.scorer.Expire(now)
	if bad > 0 {
		o.Warnings.Warn("state", "skipped "+hint.Count(bad, "invalid record in the state file", "invalid records in the state file"), firstBad)
	}
	if newest := o.Table.Newest(); newest.After(now.Add(time.Minute)) {
		o.Warnings.Warn("clock", fmt.Sprintf("the system clock (%s) is behind the newest stored entry (%s); no block expires until the clock is corrected", now.Format(time.RFC3339), newest.Format(time.RFC3339)), nil)
	}
	o.Log.Info("state file loaded", "path", o.Config.StatePath, "records", entries, "scores", scores)
	return l, nil
}

func newScorer(o *LoadOptions) *score.Scorer {
	c := o.Config.Scoring(liveWeights(o.Config.Weights), o.State.Seed())
	if o.Config.Cluster != nil {
		c.AwaitPeers = o.ShouldWaitForPeers
	}
	c.Blocked = o.Table.Blocks
	c.TrustedNow = o.Table.TrustedNow
	return score.New(c)
}

// loadKnownSenders restores the known senders. Earlier releases did not save them, so if none are stored, it derives
// them from the accepted mail recorded in the scores.
func (l *LoadedState) loadKnownSenders(state *store.Writer, now time.Time) error {
	found, err := l.KnownSenders.Restore(state.TakePersistedValue, now)
	if !found {
		l.scorer.EachSender(func(a netip.Addr, messages uint32, last time.Time) {
			l.KnownSenders.ImportLegacy(a, last, messages, now)
		})
	}
	return err
}

// installTimeKey is the state file key of the time at which the agent started to keep scores, in Unix seconds (8 bytes,
// little endian).
const installTimeKey = "began"

// loadScores loads the stored scores into the scorer, and returns the number that were valid.
func loadScores(scorer *score.Scorer, state *store.Writer, reject func(error)) (n int, err error) {
	counting := func(load func(key, val []byte) error) func(key, val []byte) {
		return func(key, val []byte) {
			if err := load(key, val); err != nil {
				reject(err)
			} else {
				n++
			}
		}
	}
	err = state.LoadScores(counting(scorer.LoadLegacy), counting(scorer.Load))
	return n, err
}

// addChangesLocked adds the unsaved changes to a state file batch.
func (p *Pipeline) addChangesLocked(b *store.Batch) {
	b.AddEntries(p.opts.Table.DrainInParts())
	b.ScoreRecords, b.LegacyScores = map[string][]byte{}, map[string][]byte{}
	put := func(to map[string][]byte) func(k, v []byte) {
		return func(k, v []byte) { to[string(k)] = slices.Clone(v) }
	}
	p.scorer.SaveChanges(store.MaxTransactionRecords, put(b.ScoreRecords), put(b.LegacyScores))
	b.OmitsScores = p.scorer.Unsaved() > 0
	if at := p.scorer.InstallTime(); !at.IsZero() {
		if v := binary.LittleEndian.AppendUint64(nil, uint64(at.Unix())); !bytes.Equal(v, p.savedInstallTime) {
			b.Put(installTimeKey, v)
			p.savedInstallTime = v
		}
	}
	now := p.opts.Table.TrustedNow(time.Now())
	p.opts.KnownSenders.Save(b.Put, now)
	if len(b.Checkpoints) > 0 {
		b.Put(parserKey, p.parser.MarshalState())
	}
}

// liveWeights returns the event weights that the running agent scores with. DNSBL rejections get the weight 0, because
// they count only after the agent has confirmed them.
func liveWeights(w [maillog.NumKinds]float64) [maillog.NumKinds]float64 {
	w[maillog.DNSBLReject] = 0
	return w
}

// BetweenBatches calls f while no batch of log lines is being processed. It implements store.ChangeSource.
func (p *Pipeline) BetweenBatches(f func()) {
	p.batchMu.Lock()
	defer p.batchMu.Unlock()
	f()
}

// WithChanges calls f with the scores locked, and passes it a function that adds the unsaved changes to a batch. It
// implements store.ChangeSource.
func (p *Pipeline) WithChanges(f func(addChanges func(*store.Batch))) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f(p.addChangesLocked)
}

// UnsavedCount returns the number of sources with unsaved score changes. It implements store.ChangeSource.
func (p *Pipeline) UnsavedCount() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.scorer.Unsaved()
}
