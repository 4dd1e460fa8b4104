package replica

import (
	"encoding/hex"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// addDNSBLBlocks creates n blocks based on DNSBL 5 alone, and n regular blocks.
func (h *simHost) addDNSBLBlocks(t *testing.T, from, n int) {
	t.Helper()
	for i := range n {
		h.applyEntry(t, block.Entry{
			Prefix: testPrefix(from + i),
			Kind:   block.Block,
			Cause:  block.DNSBL,
			Scope:  block.ScopeMX,
			Until:  h.clock().Add(4 * time.Hour),
			Hits:   3,
			List:   5,
		})
		h.applyEntry(t, autoBlock(testPrefix(from+n+i).String(), time.Hour, h.clock()))
	}
}

// Single-DNSBL blocks reach all version 3 members, even if their origin is gone and only a version 2 member was up the
// whole time. The version 2 member neither receives nor requests them.
func TestDNSBLBlocksSkipVersion2Peers(t *testing.T) {
	const n = 500
	sim := newSimCluster(1, 4)
	origin, old, witness, late := sim.hosts[0], sim.hosts[1], sim.hosts[2], sim.hosts[3]
	for _, h := range sim.hosts {
		h.rejectingDNSBLs = []uint16{5}
	}
	origin.rejectingDNSBLs = []uint16{5, 6}
	late.rejectingDNSBLs = nil
	old.wire = 2

	sim.startAll()
	late.crash(false)
	sim.run(time.Second)
	origin.addDNSBLBlocks(t, 0, n)
	sim.run(5 * time.Second)
	origin.crash(true)
	late.start()
	sim.run(20 * time.Second)

	count := func(h *simHost) (listed, others int) {
		for _, e := range entriesOf(h.table) {
			if e.List != 0 {
				listed++
			} else {
				others++
			}
		}
		return listed, others
	}
	for h, want := range map[*simHost]int{old: 0, witness: n, late: n} {
		if listed, others := count(h); listed != want || others != n {
			t.Errorf("%s has %d DNSBL blocks and %d others, want %d and %d", h.name, listed, others, want, n)
		}
		if st := h.node.Stats(); st.UnknownRecords+st.UnknownVersion+st.Malformed+st.Refused > 0 {
			t.Errorf("%s: Stats() = %+v, want no unknown, malformed or rejected input", h.name, st)
		}
	}
	if !witness.drops(testPrefix(0).String()) {
		t.Error("a host whose MTA rejects by the DNSBL does not enforce the block")
	}
	if late.drops(testPrefix(0).String()) {
		t.Error("a host whose MTA does not reject by the DNSBL enforces the block")
	}

	// The replication state covers these blocks, so restarts cause no further transfers.
	for _, h := range []*simHost{witness, late} {
		h.commit()
		h.crash(false)
		h.start()
	}
	sim.run(5 * time.Second)
	sim.sentBytes = 0
	sim.run(20 * time.Second)
	if idle := sim.sentBytes / 20 / 3; idle > 1000 {
		t.Errorf("idle traffic is %d bytes per second and host, want at most 1000", idle)
	}
	if listed, _ := count(late); listed != n {
		t.Errorf("%d DNSBL blocks are left after a restart, want %d", listed, n)
	}
}

// A peer may give no trials, so it holds the block for three hours. That must not make the checksums differ.
func TestPeersHoldDNSBLBlockForThreeHours(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	sim := newSimCluster(1, 3)
	origin, peer, late := sim.hosts[0], sim.hosts[1], sim.hosts[2]
	for _, h := range sim.hosts {
		h.rejectingDNSBLs = []uint16{5}
	}
	sim.startAll()
	late.crash(false)
	sim.run(time.Second)

	client := testPrefix(0)
	origin.applyEntry(t, block.Entry{
		Prefix: client,
		Kind:   block.Block,
		Cause:  block.DNSBL,
		Scope:  block.ScopeMX,
		Until:  origin.clock().Add(72 * time.Hour),
		List:   5,
	})
	sim.run(3*time.Hour - time.Minute)
	if !peer.drops(client.String()) {
		t.Error("the peer does not enforce the block after 2:59 hours, want it enforced")
	}

	sim.run(2 * time.Minute)
	late.start()
	sim.run(5 * time.Minute)
	for h, want := range map[*simHost]bool{origin: true, peer: false, late: false} {
		if got := h.drops(client.String()); got != want {
			t.Errorf("after three hours, %s enforces the block: %t, want %t", h.name, got, want)
		}
		if unmatched := h.node.Stats().Unmatched; len(unmatched) > 0 {
			t.Errorf("the checksums of %s differ from those of %v, want no difference", h.name, unmatched)
		}
	}
}

func TestDNSBLRecordEncoding(t *testing.T) {
	e := sampleEntries()[0]
	e.Cause = block.DNSBL
	e.List = 0x1234
	e.Epoch = block.ListEpoch(e.Epoch)

	var w recordWriter
	w.start(0, e.Stamp)
	at := len(w.buf)
	w.add(&e, MaxDatagram)
	const want = "10010001" + "6112c6336407" + "80d21f" + "00" + "0c" + "b424"
	if got := hex.EncodeToString(w.buf[at:]); got != want {
		t.Errorf("encoded record = %s, want %s", got, want)
	}

	decoded := (&reader{buf: w.buf}).readRecords(e.Origin, e.Epoch, nil)
	if len(decoded.entries) != 1 || decoded.entries[0] != e {
		t.Errorf("readRecords = %+v, want only %+v", decoded.entries, e)
	}

	for _, bad := range []string{"00", "808004", "80"} { // invalid DNSBL IDs: 0, 65536 and a truncated varint
		b := append(slices.Clone(w.buf[:len(w.buf)-2]), must(hex.DecodeString(bad))...)
		b[at] = byte(len(b) - at - 1)
		decoded := (&reader{buf: b}).readRecords(e.Origin, e.Epoch, nil)
		if len(decoded.entries) != 0 || len(decoded.unsupportedSeqs) != 1 {
			t.Errorf("readRecords with DNSBL ID %s = %+v, want one unsupported record", bad, decoded)
		}
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// A single-DNSBL block in a regular epoch is rejected, because version 2 members would see a gap at its sequence
// number.
func TestDNSBLBlockInRegularEpochIsRejected(t *testing.T) {
	now := simStart.Add(2 * time.Second)
	n, _ := newStandaloneNode(t, "mx2", &now, Options{})
	list := slices.Clone(sampleEntries()[:2])
	list[1].Cause = block.DNSBL
	list[1].List = 7

	n.Receive("mx1", recordsMessage(list))
	if s := n.Stats(); s.Merged != 1 || s.Refused != 1 {
		t.Errorf("in a regular epoch, %d entries were merged and %d rejected, want 1 and 1", s.Merged, s.Refused)
	}

	for i := range list {
		list[i].Epoch = block.ListEpoch(list[i].Epoch)
	}
	n.Receive("mx1", recordsMessage(list))
	if s := n.Stats(); s.Merged != 2 || s.Refused != 2 {
		t.Errorf("after a list epoch, %d entries were merged and %d rejected, want 2 and 2", s.Merged, s.Refused)
	}
}
