package complaints

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// This file saves the complaints in the state file, so that none is lost or counted twice after a crash.
//
// Each submission has a record of its own, and so has each source. A commit therefore writes only what has changed.
// A submission is on disk before it is acknowledged, and stays there until its effects are. After a crash in between,
// it is verified again, which has the same effects.

// These are the keys of the records.
const (
	submissionKeyPrefix = "complaint queue/" // see submission.key
	sourceKeyPrefix     = "complaints/"      // followed by the source; the value is a savedSource
	queueKey            = "complaint queue"  // the value is a savedQueue
	userEstimatorKey    = "readers"
)

// savedSource is the record of the complaints about one source.
type savedSource struct {
	Complaints []complaintRecord `json:"complaints,omitempty"`
	History    []pastComplaint   `json:"history,omitempty"`
}

// savedQueue is the value of queueKey.
type savedQueue struct {
	Rejected []control.RejectedReport `json:"rejected,omitempty"`
}

// key returns the key of a submission's record. The keys sort by the time of submission.
func (s *submission) key() string {
	return fmt.Sprintf("%s%016x%016x", submissionKeyPrefix, s.At.UnixNano(), s.ID)
}

// sync waits until all changes so far are on disk. Callers that arrive during a commit share the next one.
func (in *Inbox) sync() error {
	startedBefore := in.syncsStarted.Load()
	in.syncMu.Lock()
	defer in.syncMu.Unlock()

	if in.syncsStarted.Load() == startedBefore {
		in.syncsStarted.Add(1)
		in.syncErr = in.opts.State.SyncAll()
	}
	return in.syncErr
}

// storeLocked saves a submission with the next commit, unless it is from a peer, which would send it again.
func (in *Inbox) storeLocked(pending *pendingComplaint) {
	if !pending.isFromPeer {
		in.unsaved[pending.key()] = &pending.submission
	}
}

// deleteLocked deletes the record of a submission with the next commit.
func (in *Inbox) deleteLocked(pending *pendingComplaint) {
	if !pending.isFromPeer {
		in.unsaved[pending.key()] = nil
		pending.isDeleted = true
	}
}

// save passes the changed records to put. The state file calls it for each commit.
func (in *Inbox) save(put func(key string, value []byte)) {
	in.mu.Lock()
	defer in.mu.Unlock()

	for key, s := range in.unsaved {
		var value []byte
		if s != nil {
			value, _ = json.Marshal(s) // addTime keeps out the times that do not encode
		}
		put(key, value)
	}
	in.unsaved = map[string]*submission{}

	if in.rejectedChanged {
		value, _ := json.Marshal(savedQueue{Rejected: in.stats.Rejected})
		put(queueKey, value)
		in.rejectedChanged = false
	}
	in.opts.Counter.save(put)
}

// markAllUnsaved makes the next commit write all records, which a recreated state file lacks.
func (in *Inbox) markAllUnsaved() error {
	in.mu.Lock()
	defer in.mu.Unlock()

	for _, pending := range slices.Concat(in.forwarded, in.currentBatch, in.queue) {
		if !pending.isDeleted {
			in.storeLocked(pending)
		}
	}
	in.rejectedChanged = true
	in.opts.Counter.markAllUnsaved()
	return nil
}

// restore loads the records. It discards those that cannot be decoded.
func (in *Inbox) restore() {
	in.restoreQueue()
	in.restoreCounter()

	if saved := in.opts.State.TakePersistedValue(userEstimatorKey); saved != nil {
		if err := in.opts.UserEstimator.Load(saved); err != nil {
			in.opts.Log.Warn("cannot restore the count of active users from the state file; starting a new count",
				"error", err)
		}
	}
}

// decodeRecord decodes a record into target. It returns false if the record is missing or invalid, and deletes an
// invalid one.
func (in *Inbox) decodeRecord(key string, value []byte, target any) bool {
	if value == nil {
		return false
	}
	err := json.Unmarshal(value, target)
	if err != nil {
		in.opts.Log.Warn("cannot restore spam complaints from the state file; discarding them",
			"record", key, "error", err)
		in.opts.State.Put(key, nil)
	}
	return err == nil
}

// restoreQueue queues the saved submissions. They start again with a search of the local log.
func (in *Inbox) restoreQueue() {
	var queue savedQueue
	value := in.opts.State.TakePersistedValue(queueKey)
	if in.decodeRecord(queueKey, value, &queue) {
		in.stats.Rejected = queue.Rejected
		in.migrateQueue(value)
	}

	records := in.opts.State.TakePersistedValues(submissionKeyPrefix)
	for _, suffix := range slices.Sorted(maps.Keys(records)) {
		var s submission
		if in.decodeRecord(submissionKeyPrefix+suffix, records[suffix], &s) {
			in.queue = append(in.queue, newPending(s))
		}
	}
}

// restoreCounter loads the complaints that have been counted.
func (in *Inbox) restoreCounter() {
	state := in.opts.State
	complaints := map[netip.Prefix][]complaintRecord{}
	history := map[netip.Prefix][]pastComplaint{}

	for suffix, value := range state.TakePersistedValues(sourceKeyPrefix) {
		var saved savedSource
		source, err := netip.ParsePrefix(suffix)
		if err == nil && in.decodeRecord(sourceKeyPrefix+suffix, value, &saved) {
			complaints[source] = saved.Complaints
			history[source] = saved.History
		}
	}
	in.migrateSources(complaints, history)

	in.opts.Counter.load(complaints, history, in.trustedNow())
	in.opts.Counter.Forget(state.PendingScoreResets()) // the unblocks just before a crash
}

// load fills an empty Counter.
func (c *Counter) load(
	complaints map[netip.Prefix][]complaintRecord, history map[netip.Prefix][]pastComplaint, now time.Time,
) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for source, past := range history {
		if len(past) > 0 {
			c.history[source] = past
		}
	}

	// The activity of the reporters is not saved, so derive it from their complaints.
	for source, list := range complaints {
		for _, complaint := range list {
			c.sources[source] = append(c.sources[source], complaint)
			c.entryCount++

			activity := c.recentActivity(complaint.Reporter, now)
			if complaint.At.Before(activity.windowStart) {
				activity.windowStart = complaint.At
			}
			activity.sourceCount++
			c.reporters[complaint.NodeHash] = activity
		}
	}
	c.expireLocked(now)
}

// save passes the records of the changed sources to put. A nil value deletes a record.
func (c *Counter) save(put func(key string, value []byte)) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for source := range c.unsaved {
		saved := savedSource{Complaints: c.sources[source], History: c.history[source]}
		var value []byte
		if len(saved.Complaints)+len(saved.History) > 0 {
			value, _ = json.Marshal(saved) // the times are from the clock, or were decoded from JSON
		}
		put(sourceKeyPrefix+source.String(), value)
	}
	c.unsaved = map[netip.Prefix]bool{}
}

func (c *Counter) markAllUnsaved() {
	c.mu.Lock()
	defer c.mu.Unlock()

	for source := range c.sources {
		c.unsaved[source] = true
	}
	for source := range c.history {
		c.unsaved[source] = true
	}
}
