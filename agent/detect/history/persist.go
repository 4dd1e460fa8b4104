package history

import (
	"encoding/binary"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/store"
)

// Load restores the history from the state file and returns the number of score records. It passes each invalid record
// to reject. It must be called before the History is shared.
func (h *History) Load(state *store.Writer, reject func(error), now time.Time) (records int, err error) {
	// reportErrors wraps load, so that it passes invalid records to reject, and counts the valid ones.
	reportErrors := func(load func(key, val []byte) error) func(key, val []byte) {
		return func(key, val []byte) {
			if err := load(key, val); err != nil {
				reject(err)
				return
			}
			records++
		}
	}

	if err := state.LoadScores(reportErrors(h.scorer.Load), reportErrors(h.scorer.LoadSecondary)); err != nil {
		return 0, err
	}

	h.savedInstallTime = parseInstallTime(state.TakePersistedValue(installTimeKey))
	if !h.savedInstallTime.IsZero() {
		h.scorer.SetInstallTime(h.savedInstallTime)
	}

	// Clear the offences of the clients whose unblock the stored scores do not reflect yet.
	h.scorer.ResetMany(state.PendingScoreResets())

	trusted := h.trustedNow(now)
	found, err := h.Senders.Restore(state.TakePersistedValue, trusted)
	if err != nil {
		reject(err)
	}
	if !found {
		h.Senders.Migrate(h.scorer.EachSender, state.Put, trusted)
	}

	h.scorer.Expire(now)
	return records, nil
}

// SaveChanges adds unsaved changes to b, as many as fit into one transaction.
func (h *History) SaveChanges(b *store.Batch, now time.Time) {
	h.Senders.Save(b.Put, h.trustedNow(now))

	h.mu.Lock()
	defer h.mu.Unlock()

	b.ScoreRecords = map[string][]byte{}
	b.SecondaryScores = map[string][]byte{}
	put := func(to map[string][]byte) func(k, v []byte) {
		return func(k, v []byte) { to[string(k)] = slices.Clone(v) }
	}
	h.scorer.SaveChanges(b.MaxScores(), put(b.ScoreRecords), put(b.SecondaryScores))
	b.OmitsScores = h.scorer.Unsaved() > 0 // the rest follows in later transactions

	if at := h.scorer.InstallTime(); !at.Equal(h.savedInstallTime) {
		b.Put(installTimeKey, binary.LittleEndian.AppendUint64(nil, uint64(at.Unix())))
		h.savedInstallTime = at
	}
}

// ForgetNames removes the hashes of login names from the scores, and passes the sample log lines through redact.
func (h *History) ForgetNames(hashes []uint64, redact func(line string) string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.samples.Edit(redact)
	for _, hash := range hashes {
		h.scorer.ForgetName(hash)
	}
}

// Unsaved returns the number of clients with unsaved changes.
func (h *History) Unsaved() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.scorer.Unsaved()
}

// Expire deletes the scores and the hashes of names that have reached their maximum age.
func (h *History) Expire(now time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.scorer.Expire(now)
}
