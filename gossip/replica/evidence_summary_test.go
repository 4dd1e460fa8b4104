package replica

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// addBlocksWithSummaries creates n blocks, each with its own evidence summary.
func (h *simHost) addBlocksWithSummaries(t *testing.T, from, n int) {
	t.Helper()
	for i := range n {
		e := autoBlock(testPrefix(from+i).String(), 5*time.Hour, h.clock())
		e.Grounds = block.Grounds([]byte{1, byte(i), byte(i >> 8)})
		h.applyEntry(t, e)
	}
}

// countWithoutSummary returns how many of the host's entries lack an evidence summary, and how many it has in total.
func (h *simHost) countWithoutSummary() (missing, all int) {
	for _, e := range entriesOf(h.table) {
		all++
		if e.Grounds == "" {
			missing++
		}
	}
	return missing, all
}

func (h *simHost) wantWithoutSummary(t *testing.T, wantMissing, wantAll int) {
	t.Helper()
	if missing, all := h.countWithoutSummary(); missing != wantMissing || all != wantAll {
		t.Fatalf("%s: %d of %d blocks have no summary, want %d of %d", h.name, missing, all, wantMissing, wantAll)
	}
}

// Evidence summaries reach every version 3 member, even one that received the block from a version 2 member.
func TestEvidenceSummariesAreFetchedAfterRelayByOldPeer(t *testing.T) {
	const n = 300
	sim := newSimCluster(1, 4)
	origin, old, witness, late := sim.hosts[0], sim.hosts[1], sim.hosts[2], sim.hosts[3]
	old.wire = 2
	sim.startAll()
	late.crash(false)
	sim.run(time.Second)

	origin.addBlocksWithSummaries(t, 0, n)
	old.applyEntry(t, autoBlock("203.0.113.1/32", 5*time.Hour, old.clock())) // this block has no evidence summary
	sim.run(2 * time.Second)
	witness.wantWithoutSummary(t, 1, n+1)

	// The origin of the blocks is gone, and the new member can at first reach only the version 2 member.
	origin.crash(true)
	late.partition = 1
	old.partition = 1
	late.start()
	sim.run(5 * time.Second)
	late.wantWithoutSummary(t, n+1, n+1)

	late.commit()
	late.crash(false) // after a restart, the host must rediscover which summaries it lacks
	late.start()
	late.partition = 0
	old.partition = 0
	sim.run(5 * time.Second)
	late.wantWithoutSummary(t, 1, n+1)

	// A summary that does not exist is not requested again.
	requests := 0
	sim.onWire = func(_, _ string, msg []byte, _ bool) {
		if msg[1] == kindSummaryRequest {
			requests++
		}
	}
	sim.run(10 * time.Minute)
	if requests > 0 {
		t.Errorf("%d requests for a summary that does not exist, want 0", requests)
	}

	for _, h := range []*simHost{old, witness, late} {
		if st := h.node.Stats(); st.UnknownKind+st.UnknownVersion+st.UnknownRecords+st.Malformed > 0 {
			t.Errorf("%s: Stats() = %+v, want no unknown or malformed input", h.name, st)
		}
	}
}

// If no member has the summaries, each member is queried once a minute.
func TestUnavailableEvidenceSummariesAreRequestedOncePerMinute(t *testing.T) {
	sim := newSimCluster(1, 5)
	origin, old := sim.hosts[0], sim.hosts[1]
	old.wire = 2
	sim.startAll()

	// Only the version 2 member receives the blocks before their origin is gone.
	for _, h := range sim.hosts[2:] {
		h.partition = 1
	}
	sim.run(time.Second)
	origin.addBlocksWithSummaries(t, 0, 100)
	sim.run(2 * time.Second)

	origin.crash(true)
	for _, h := range sim.hosts {
		h.partition = 0
	}
	sim.run(5 * time.Second)

	messages, bytes := 0, 0
	sim.onWire = func(_, _ string, msg []byte, _ bool) {
		if msg[1] == kindSummaryRequest || msg[1] == kindSummaryReply {
			messages++
			bytes += len(msg)
		}
	}
	sim.run(10 * time.Minute)

	sim.hosts[4].wantWithoutSummary(t, 100, 100)
	const maxMessages = 3 * 2 * 11 // three members ask two others, once a minute
	if messages == 0 || messages > maxMessages {
		t.Errorf("%d summary messages in ten minutes, want 1 to %d", messages, maxMessages)
	}
	if bytes > 60*messages {
		t.Errorf("%d summary messages have %d bytes, want at most 60 each", messages, bytes)
	}
}

func TestManyEvidenceSummariesAreFetchedInParts(t *testing.T) {
	n := byScale(200_000, 20_000)
	sim := newSimCluster(1, 3)
	origin, witness, late := sim.hosts[0], sim.hosts[1], sim.hosts[2]
	late.wire = 2
	sim.startAll()
	sim.run(time.Second)
	origin.addBlocksWithSummaries(t, 0, n)
	sim.runUntilConverged(t, n, time.Minute)

	// The version 2 member is upgraded while the origin is down.
	for _, h := range []*simHost{origin, late} {
		h.commit()
		h.crash(false)
	}
	for k, e := range late.disk { // release 0.2.0 persisted blocks without summaries
		e.Grounds = ""
		late.disk[k] = e
	}
	late.wire = 0
	late.start()

	sim.sentBytes = 0
	startedAt := sim.now
	for missing := n; missing > 0; missing, _ = late.countWithoutSummary() {
		sim.run(time.Second)
		if sim.now.Sub(startedAt) > time.Minute {
			t.Fatalf("%d blocks have no summary after a minute, want 0; the peer has %+v", missing, witness.node.Stats())
		}
	}
	bytesEach := float64(sim.sentBytes) / float64(n)
	t.Logf("fetched the summaries of %d blocks in %s, %.1f bytes each", n, sim.now.Sub(startedAt), bytesEach)
}
