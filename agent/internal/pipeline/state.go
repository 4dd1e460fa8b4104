package pipeline

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/cluster"
	"github.com/mxshield/mxshield/agent/internal/detect/known"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/bpf"
)

// OpenState opens the state file, and fills the table and the scores from it. It returns the positions in the logs.
func (d *Pipeline) OpenState() (marks map[string][]byte, err error) {
	renamed, err := d.Keeper.Open(d.Config.State, d.Node)
	if err != nil {
		return nil, err
	}
	var bad, entries int
	var firstBad error
	var records []scoreRecord
	reject := func(err error) {
		if bad++; firstBad == nil {
			firstBad = err
		}
	}
	marks, err = d.Keeper.Load(store.State{
		Entry: func(e block.Entry) {
			if _, err := d.Table.Load(e); err != nil {
				reject(err)
			}
			entries++
		},
		BadEntry: reject,
		Score:    func(k, v []byte) { records = append(records, scoreRecord{slices.Clone(k), slices.Clone(v), true}) },
		Balance:  func(k, v []byte) { records = append(records, scoreRecord{slices.Clone(k), slices.Clone(v), false}) },
	})
	if err != nil {
		return nil, err
	}
	now := time.Now()
	d.Book.Load()
	if renamed {
		d.Keeper.Forget(cluster.ReplicaKey) // it has entries under the old name of this host
	}
	d.NewScorer()
	scores := d.loadScores(records, reject)
	if d.began = d.Keeper.Saved(beganKey); len(d.began) == 8 {
		d.Scorer.Installed(parseBegan(d.began))
	} else if entries+scores == 0 { // else an older release has written the state, and nobody knows when it began
		d.Scorer.Installed(now)
	}
	d.Scorer.ResetMany(d.Keeper.Resets())
	if err := d.openKnown(d.Steady(now)); err != nil {
		reject(err)
	}
	if err := d.Desk.Restore(d.Keeper.Saved, d.Steady(now)); err != nil {
		reject(err)
	}
	if bad > 0 {
		d.Alarms.Warn("state", hint.Count(bad, "record of the state file was refused", "records of the state file were refused"), firstBad)
	}
	if newest := d.Table.Newest(); newest.After(now.Add(time.Minute)) {
		d.Alarms.Warn("clock", fmt.Sprintf("the clock (%s) is behind the newest entry (%s): nothing expires until it is right", now.Format(time.RFC3339), newest.Format(time.RFC3339)), nil)
	}
	d.Log.Info("read the state file", "path", d.Config.State, "records", entries, "scores", scores)
	return marks, nil
}

// beganKey has the time from which on the score knows something, in seconds since 1970 (8 bytes, little endian).
const beganKey = "began"

// scoreRecord is what the state file has about the score of a source.
type scoreRecord struct {
	key, val []byte
	old      bool // in the format of 0.1.0
}

// loadScores fills the scorer, and returns how many records it took.
func (d *Pipeline) loadScores(records []scoreRecord, reject func(error)) (n int) {
	for _, r := range records {
		load := d.Scorer.Load
		if r.old {
			load = d.Scorer.LoadOld
		}
		if err := load(r.key, r.val); err != nil {
			reject(err)
			continue
		}
		n++
	}
	return n
}

// newTable creates the block table, which writes to the kernel.
func newTable(node string, shield *bpf.Shield) *block.Table {
	o := block.Options{Origin: node}
	if shield != nil {
		o.Sink = shield
	}
	return block.New(o)
}

// NewScorer creates the scorer, which asks the table what is blocked.
func (d *Pipeline) NewScorer() {
	c := d.Config.Scoring(liveWeights(d.Config.Weights), d.Keeper.Seed)
	if d.Config.Cluster != nil {
		c.Wait = func(source netip.Prefix, now time.Time) bool { return d.Cluster.Wait(source, now) }
	}
	c.Blocked = d.Table.Blocks
	d.Scorer, d.Known = score.New(c), known.New(d.Keeper.Seed)
}

// changesLocked adds to a batch what has changed since the last batch.
func (d *Pipeline) changesLocked(b *store.Batch) {
	b.Entries = append(b.Entries, d.Table.Drain()...)
	b.Balances, b.Scores = map[string][]byte{}, map[string][]byte{}
	put := func(to map[string][]byte) func(k, v []byte) {
		return func(k, v []byte) { to[string(k)] = slices.Clone(v) }
	}
	d.Scorer.Changed(put(b.Balances), put(b.Scores))
	if at := d.Scorer.Began(); !at.IsZero() {
		if v := binary.LittleEndian.AppendUint64(nil, uint64(at.Unix())); !bytes.Equal(v, d.began) {
			b.Put(beganKey, v)
			d.began = v
		}
	}
	now := d.Steady(time.Now())
	d.Known.Save(b.Put, now)
	d.Desk.Save(b.Put, now)
	if len(b.Marks) > 0 {
		b.Put("parser", d.Parser.Pending())
	}
}

// unsaved returns how many changed scores are in no batch yet.
func (d *Pipeline) unsaved() int {
	d.Mu.Lock()
	defer d.Mu.Unlock()
	return d.Scorer.Unsaved()
}

// liveWeights returns the weights for live log lines. Refusals because of a DNS list weigh 0, because only confirmed ones
// count.
func liveWeights(w [maillog.NumKinds]float64) [maillog.NumKinds]float64 {
	w[maillog.DNSBLReject] = 0
	return w
}
