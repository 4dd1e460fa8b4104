package replica

import (
	"maps"
	"slices"
	"time"
)

// This file forgets the logs of runs that have ended, so that neither restarts nor new node names make the replication
// state grow. Only a log without entries is forgotten. The others are bounded by the block table, so no log is ever
// rejected for lack of room.
//
// An empty log keeps this node from pulling replaced entries from a peer that was absent. Without it they are pulled
// once more, and lose against the entries that have replaced or cancelled them.

const (
	// emptyLogTTL is how long an empty log is kept after a peer has last named it. It is the longest grace period after
	// an unblock plus the longest block duration.
	emptyLogTTL  = 37 * 24 * time.Hour
	maxEmptyLogs = 512 // number of empty logs that pruneLogs keeps

	// maxNewLogs is the number of new logs after which pruneLogs does not wait for the next sweep. It covers several
	// digests, so that there is time to pull the logs that they announce.
	maxNewLogs = 2048
)

// pruneLogs forgets the empty logs that are old, have never had an entry, or exceed the limit. A message handler must
// not call it, because the handler's log may be among them.
func (n *Node) pruneLogs(now time.Time) {
	empty := slices.DeleteFunc(slices.Clone(n.sortedLogs), func(l *originLog) bool {
		isInUse := n.isOwnLog(l) || n.isOriginRunning(l) && len(l.known) > 0
		return isInUse || l.pull.isActive() || n.table.LogLen(l.origin, l.epoch) > 0
	})
	slices.SortStableFunc(empty, func(a, b *originLog) int { return b.namedAt.Compare(a.namedAt) })

	kept := 0
	for _, l := range empty {
		wasOnlyAnnounced := len(l.known) == 0 && len(l.skipped) == 0
		if wasOnlyAnnounced || kept == n.emptyLogLimit || now.Sub(l.namedAt) > emptyLogTTL {
			delete(n.logs, logKey{l.origin, l.epoch})
		} else {
			kept++
		}
	}
	n.sortedLogs = slices.SortedFunc(maps.Values(n.logs), compareLogs)
	n.newLogs = 0

	clear(n.newestEpoch)
	for _, l := range n.logs {
		n.newestEpoch[l.origin] = max(n.newestEpoch[l.origin], l.baseEpoch())
	}
	maps.DeleteFunc(n.breakers.blockCounts, func(origin string, _ []*blockCounter) bool {
		return n.newestEpoch[origin] == 0
	})
}
