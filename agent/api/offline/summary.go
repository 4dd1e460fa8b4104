package offline

import (
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// A stateSummary holds the facts about all entries of the state file on which a partial table depends. Its counts are
// upper bounds, because the file also has old versions of entries.
type stateSummary struct {
	entries        int
	manualBlocks   int
	origins        map[string]*originSummary
	rejectingLists []uint16 // DNSBLs whose listed clients the local MTA rejects
}

// An originSummary describes the entries that one node has created.
type originSummary struct {
	newest     block.Stamp
	peerBlocks int // automatic blocks; 0 for this node, which has no limit
}

// addToSummary adds an entry of the state file to the summary.
func (a *Agent) addToSummary(e *block.Entry) {
	summary := &a.loaded.summary
	origin := summary.origins[e.Origin]
	if origin == nil {
		origin = new(originSummary)
		summary.origins[e.Origin] = origin
	}

	summary.entries++
	origin.newest = max(origin.newest, e.Stamp)
	switch {
	case e.Kind == block.Block && !e.Automatic():
		summary.manualBlocks++
	case e.Automatic() && e.Origin != a.node:
		origin.peerBlocks++
	}

	// A block that is based only on a DNSBL applies only if the local MTA rejects clients on that list. Which lists
	// those are is inferred from the kernel: if it has a rule for such a block, the block's list is one of them.
	// Without BPF maps, as after a dry run or a reboot, they are inferred from this node's own blocks.
	isDNSBLOnly := e.IsForListing()
	if !isDNSBLOnly || slices.Contains(summary.rejectingLists, e.List) {
		return
	}
	_, isEnforced := a.kernel.lookup(e.Prefix)
	isOwnWithoutMaps := a.kernel == nil && e.Origin == a.node
	if isEnforced || isOwnWithoutMaps {
		summary.rejectingLists = append(summary.rejectingLists, e.List)
	}
}

// admitsAllPeerBlocks reports whether all peers are within their limits. If one is not, it takes all of its blocks to
// tell which of them are enforced.
func (s *stateSummary) admitsAllPeerBlocks(now time.Time) bool {
	for _, origin := range s.origins {
		if !block.DefaultBudget.AdmitsAll(origin.peerBlocks, origin.newest, now) {
			return false
		}
	}
	return true
}

// hasRoomFor reports whether it is certain that the whole table would accept n more blocks.
func (s *stateSummary) hasRoomFor(n int) bool { return block.HasRoomFor(s.manualBlocks+n, s.entries+n) }

// advanceClock makes the new entries of a table newer than the saved ones that it has not loaded.
func (s *stateSummary) advanceClock(table *block.Table, now time.Time) {
	for name, origin := range s.origins {
		table.ObserveStamp(name, origin.newest, now)
	}
}
