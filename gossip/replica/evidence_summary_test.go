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

// Evidence summaries reach every version 3 member, even one that received the block from a version 2 member.
func TestEvidenceSummariesAreFetchedAfterRelayByOldPeer(t *testing.T) {
	const n = 300
	w := newSimCluster(1, 4)
	from := w.hosts[0]
	old := w.hosts[1]
	witness := w.hosts[2]
	late := w.hosts[3]
	old.wire = 2
	w.startAll()
	late.crash(false)
	w.run(time.Second)
	from.addBlocksWithSummaries(t, 0, n)
	old.applyEntry(t, autoBlock("203.0.113.1/32", 5*time.Hour, old.clock())) // this block has no evidence summary
	w.run(2 * time.Second)
	if missing, all := witness.countWithoutSummary(); missing != 1 || all != n+1 {
		t.Errorf("%d of %d blocks have no summary", missing, all)
	}

	// The origin of the blocks is gone, and the new member can at first reach only the version 2 member.
	from.crash(true)
	late.partition = 1
	old.partition = 1
	late.start()
	w.run(5 * time.Second)
	if missing, all := late.countWithoutSummary(); missing != n+1 || all != n+1 {
		t.Fatalf("%d of %d blocks have no summary", missing, all)
	}
	late.commit()
	late.crash(false) // after a restart, the host must rediscover which summaries it lacks
	late.start()
	late.partition = 0
	old.partition = 0
	w.run(5 * time.Second)
	if missing, all := late.countWithoutSummary(); missing != 1 || all != n+1 {
		t.Errorf("%d of %d blocks still have no summary", missing, all)
	}

	// A summary that does not exist is not requested again.
	requests := 0
	w.onWire = func(_, _ string, msg []byte, _ bool) {
		if msg[1] == kindSummaryRequest {
			requests++
		}
	}
	w.run(10 * time.Minute)
	if requests > 0 {
		t.Errorf("%d requests for a summary that does not exist", requests)
	}
	for _, h := range []*simHost{old, witness, late} {
		if st := h.node.Stats(); st.UnknownKind+st.UnknownVersion+st.UnknownRecords+st.Malformed > 0 {
			t.Errorf("%s: %+v", h.name, st)
		}
	}
}

// If no member has the summaries, each member is queried once a minute.
func TestUnavailableEvidenceSummariesAreRequestedOncePerMinute(t *testing.T) {
	w := newSimCluster(1, 5)
	from := w.hosts[0]
	old := w.hosts[1]
	old.wire = 2
	w.startAll()
	for _, h := range w.hosts[2:] {
		h.partition = 1
	}
	w.run(time.Second)
	from.addBlocksWithSummaries(t, 0, 100)
	w.run(2 * time.Second)
	from.crash(true)
	for _, h := range w.hosts {
		h.partition = 0
	}
	w.run(5 * time.Second)
	requests, bytes := 0, 0
	w.onWire = func(_, _ string, msg []byte, _ bool) {
		if msg[1] == kindSummaryRequest || msg[1] == kindSummaryReply {
			requests = requests + 1
			bytes = bytes + len(msg)
		}
	}
	w.run(10 * time.Minute)
	if missing, all := w.hosts[4].countWithoutSummary(); missing != 100 || all != 100 || requests == 0 || requests > 3*2*11 || bytes > 60*requests {
		t.Errorf("%d of %d blocks have no summary, %d messages, %d bytes", missing, all, requests, bytes)
	}
}

func TestManyEvidenceSummariesAreFetchedInParts(t *testing.T) {
	n := byScale(200_000, 20_000)
	w := newSimCluster(1, 3)
	from := w.hosts[0]
	witness := w.hosts[1]
	late := w.hosts[2]
	late.wire = 2
	w.startAll()
	w.run(time.Second)
	from.addBlocksWithSummaries(t, 0, n)
	w.runUntilConverged(t, n, time.Minute)
	for _, h := range []*simHost{from, late} {
		h.commit()
		h.crash(false)
	}
	for k, e := range late.disk { // release 0.2.0 persisted blocks without summaries
		e.Grounds = ""
		late.disk[k] = e
	}
	late.wire = 0
	late.start()
	w.sentBytes = 0
	startedAt := w.now
	for missing := n; missing > 0; missing, _ = late.countWithoutSummary() {
		w.run(time.Second)
		if w.now.Sub(startedAt) > time.Minute {
			t.Fatalf("%d blocks have no summary after a minute: %+v", missing, witness.node.Stats())
		}
	}
	t.Logf("the summaries of %d blocks in %s, %.1f bytes each", n, w.now.Sub(startedAt), float64(w.sentBytes)/float64(n))
}
