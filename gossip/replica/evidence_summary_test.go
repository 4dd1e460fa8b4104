package replica

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// addBlocksWithSummaries creates n blocks, each with its own evidence summary.
func (h *simHost) addBlocksWithSummaries(t *testing.T, n int) {
	t.Helper()
	for i := range n {
		e := autoBlock(testPrefix(i).String(), 5*time.Hour, h.clock())
		e.Grounds = block.Grounds([]byte{1, byte(i), byte(i >> 8)})
		h.applyEntry(t, e)
	}
}

// summaryCounts is how many entries have an evidence summary, and how many lack one.
type summaryCounts struct{ with, without int }

func (h *simHost) countSummaries() (counts summaryCounts) {
	for _, e := range entriesOf(h.table) {
		if e.Grounds == "" {
			counts.without++
		} else {
			counts.with++
		}
	}
	return counts
}

func (h *simHost) wantSummaries(t *testing.T, want summaryCounts) {
	t.Helper()
	if got := h.countSummaries(); got != want {
		t.Fatalf("%s has the summary counts %+v, want %+v", h.name, got, want)
	}
}

// Evidence summaries reach every version 3 member, even one that received the block from a version 2 member.
func TestEvidenceSummariesAreFetchedAfterRelayByOldPeer(t *testing.T) {
	const n = 300
	sim := newSimCluster(4)
	origin, old, witness, late := sim.hosts[0], sim.hosts[1], sim.hosts[2], sim.hosts[3]
	old.wireVersion = 2
	sim.startAll()
	late.crash()
	sim.run(time.Second)

	origin.addBlocksWithSummaries(t, n)
	old.addBlock(t, "203.0.113.1/32", 5*time.Hour) // this block has no evidence summary
	sim.run(2 * time.Second)
	witness.wantSummaries(t, summaryCounts{with: n, without: 1})

	// The origin of the blocks is gone, and the new member can at first reach only the version 2 member.
	origin.crashAndLoseDisk()
	late.partition = 1
	old.partition = 1
	late.start()
	sim.run(5 * time.Second)
	late.wantSummaries(t, summaryCounts{with: 0, without: n + 1})

	// The partition ends. Even after a restart, the new member finds out which summaries it lacks, and fetches them.
	late.restart()
	late.partition = 0
	old.partition = 0
	sim.run(5 * time.Second)
	late.wantSummaries(t, summaryCounts{with: n, without: 1})

	// A summary that does not exist is not requested again.
	requests := 0
	sim.onWire = func(_, _ string, msg []byte) {
		if messageKind(msg) == kindSummaryRequest {
			requests++
		}
	}
	sim.run(10 * time.Minute)
	if requests > 0 {
		t.Errorf("%d requests for a summary that does not exist, want 0", requests)
	}

	for _, h := range []*simHost{old, witness, late} {
		h.wantAllInputUnderstood(t)
	}
}

// If no member has the summaries, each member is queried once a minute.
func TestUnavailableEvidenceSummariesAreRequestedOncePerMinute(t *testing.T) {
	sim := newSimCluster(5)
	origin, old := sim.hosts[0], sim.hosts[1]
	old.wireVersion = 2
	sim.startAll()

	// Only the version 2 member receives the blocks before their origin is gone.
	for _, h := range sim.hosts[2:] {
		h.partition = 1
	}
	sim.run(time.Second)
	origin.addBlocksWithSummaries(t, 100)
	sim.run(2 * time.Second)

	origin.crashAndLoseDisk()
	for _, h := range sim.hosts {
		h.partition = 0
	}
	sim.run(5 * time.Second)

	messages, bytes := 0, 0
	sim.onWire = func(_, _ string, msg []byte) {
		if messageKind(msg) == kindSummaryRequest || messageKind(msg) == kindSummaryReply {
			messages++
			bytes += len(msg)
		}
	}
	sim.run(10 * time.Minute)

	sim.hosts[4].wantSummaries(t, summaryCounts{with: 0, without: 100})
	const askers, askedEach, rounds = 3, 2, 11 // mx3 to mx5 ask each other in the minutes 0 to 10
	const maxMessages = askers * askedEach * rounds
	if messages == 0 || messages > maxMessages {
		t.Errorf("%d summary messages in ten minutes, want 1 to %d", messages, maxMessages)
	}
	if bytes > 60*messages {
		t.Errorf("%d summary messages have %d bytes, want at most 60 each", messages, bytes)
	}
}

// A member that is upgraded from version 2 fetches the summaries of all its blocks, which takes many replies.
func TestManyEvidenceSummariesAreFetchedInParts(t *testing.T) {
	n := byScale(200_000, 20_000)
	sim := newSimCluster(3)
	origin, witness, late := sim.hosts[0], sim.hosts[1], sim.hosts[2]
	late.wireVersion = 2
	sim.startAll()
	sim.run(time.Second)
	origin.addBlocksWithSummaries(t, n)
	sim.runUntilConverged(t, n, time.Minute)

	// The version 2 member is upgraded while the origin is down.
	for _, h := range []*simHost{origin, late} {
		h.commit()
		h.crash()
	}
	for k, e := range late.disk { // release 0.2.0 persisted blocks without summaries
		e.Grounds = ""
		late.disk[k] = e
	}
	late.wireVersion = WireVersion
	late.start()

	sim.sentBytes = 0
	startedAt := sim.now
	for late.countSummaries().without > 0 {
		sim.run(time.Second)
		if sim.now.Sub(startedAt) > time.Minute {
			t.Fatalf("%d blocks have no summary after a minute, want 0; the peer has %+v",
				late.countSummaries().without, witness.node.Stats())
		}
	}
	bytesEach := float64(sim.sentBytes) / float64(n)
	t.Logf("fetched the summaries of %d blocks in %s, %.1f bytes each", n, sim.now.Sub(startedAt), bytesEach)
}
