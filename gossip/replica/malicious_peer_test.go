package replica

import (
	"encoding/binary"
	"fmt"
	"math"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// The tests in this file cover a malicious member that holds the cluster key. For messages forged in another node's
// name, see TestReceiveRejectsInvalidEntries.

// maliciousPeer sends arbitrary entries to a node, with the name and next sequence number of mx1.
type maliciousPeer struct {
	target *Node
	now    *time.Time
	seq    uint64
}

func (p *maliciousPeer) send(e block.Entry) {
	p.seq++
	e.Origin = "mx1"
	e.Epoch = block.NewEpoch(simStart, 1)
	e.Seq = p.seq
	if e.Stamp == 0 {
		e.Stamp = block.StampAt(*p.now)
	}
	e.Since = e.Stamp.Time()

	p.target.Receive("mx1", recordsMessage([]block.Entry{e}))
}

// drops reports whether the target blocks a prefix.
func (p *maliciousPeer) drops(prefix string) bool {
	return p.target.table.Decide(mustPrefix(prefix), *p.now).Drop
}

// A peer cannot block, allow or unblock an excessively wide prefix.
func TestOverlyWidePrefixesAreRejected(t *testing.T) {
	now := simStart.Add(time.Second)
	n, _ := newStandaloneNode(t, "mx2", &now, Options{})
	peer := maliciousPeer{target: n, now: &now}
	mine := autoBlock("198.51.100.9/32", time.Hour, now)
	if _, err := n.table.Apply(mine, now); err != nil {
		t.Fatal(err)
	}

	for _, p := range []string{
		"0.0.0.0/0", "0.0.0.0/1", "128.0.0.0/1", "198.0.0.0/8", "198.50.0.0/15",
		"::/0", "2000::/3", "2001:db8::/31",
	} {
		for _, e := range []block.Entry{
			{Kind: block.Block, Cause: block.Manual, Scope: block.ScopeAll},
			{Kind: block.Block, Cause: block.Dictionary, Scope: block.ScopeMX, Until: now.Add(time.Hour)},
			{Kind: block.Allow},
			{Kind: block.Disallow},
			{Kind: block.Clear, Until: now.Add(time.Hour)},
		} {
			e.Prefix = mustPrefix(p)
			before := n.Stats()

			peer.send(e)

			after := n.Stats()
			rejected, merged := after.Refused-before.Refused, after.Merged-before.Merged
			if rejected != 1 || merged != 0 {
				t.Errorf("%s of %s: %d entries rejected and %d merged, want 1 and 0", e.Kind, p, rejected, merged)
			}
			wantAlarm(t, n, "refused mx1")
		}
	}

	// A prefix that an operator may block manually is not enforced if the block is automatic.
	for _, p := range []string{"198.51.100.0/24", "198.51.100.0/31", "2001:db8:1::/48", "2001:db8:1:1::25/127"} {
		peer.send(autoBlock(p, time.Hour, now))
	}
	for _, p := range []string{"198.51.100.1/32", "2001:db8:1:2::/64"} {
		if peer.drops(p) {
			t.Errorf("%s is dropped because of a wide block, want it passed", p)
		}
	}
	if !peer.drops("198.51.100.9/32") {
		t.Error("an excessively wide unblock took effect")
	}
}

// Regardless of the expiry that an entry claims, an automatic block ends a week after its timestamp, and a grace period
// ends after 30 days.
func TestExcessiveExpiryIsCapped(t *testing.T) {
	now := simStart.Add(time.Second)
	n, _ := newStandaloneNode(t, "mx2", &now, Options{})
	peer := maliciousPeer{target: n, now: &now}
	begin := now
	const day = 24 * time.Hour
	const decades = 50 * 365 * day

	peer.send(autoBlock("198.51.100.1/32", decades, now))
	peer.send(block.Entry{
		Prefix: mustPrefix("198.51.0.0/16"),
		Kind:   block.Clear,
		Stamp:  block.StampAt(now.Add(-time.Second)),
		Until:  now.Add(decades),
	})
	peer.send(autoBlock("203.0.113.1/32", decades, now))

	for _, tt := range []struct {
		after                  time.Duration
		inGracePeriod, blocked bool
	}{
		{0, true, true},
		{block.MaxAutomatic - 2*time.Second, true, true},
		{block.MaxAutomatic + 2*time.Second, true, false},
		{block.MaxHold - 2*time.Minute, true, false},
		{block.MaxHold + 2*time.Second, false, false},
	} {
		now = begin.Add(tt.after)
		n.table.Expire(now)
		n.Tick(now)

		if got := peer.drops("203.0.113.1/32"); got != tt.blocked {
			t.Errorf("after %s: dropped = %v, want %v", tt.after, got, tt.blocked)
		}
		if peer.drops("198.51.100.1/32") {
			t.Errorf("after %s: an unblocked address is dropped", tt.after)
		}

		// A new block in the unblocked prefix is enforced only after the grace period.
		prefix := fmt.Sprintf("198.51.100.%d/32", 100+int(tt.after/day))
		_, err := n.table.Apply(autoBlock(prefix, time.Hour, now), now)
		if err != nil && !tt.inGracePeriod {
			t.Errorf("after %s: Apply(%s): %v", tt.after, prefix, err)
		}
		if got, want := peer.drops(prefix), !tt.inGracePeriod; got != want {
			t.Errorf("after %s: the new block of %s is enforced: %v, want %v", tt.after, prefix, got, want)
		}
	}
}

// Entries with future timestamps take effect only when that time comes, and do not advance the local HLC. In
// particular, a future unblock cancels nothing now.
func TestEntriesWithFutureTimestampsAreDeferred(t *testing.T) {
	now := simStart.Add(time.Second)
	n, _ := newStandaloneNode(t, "mx2", &now, Options{})
	peer := maliciousPeer{target: n, now: &now}
	if _, err := n.table.Apply(autoBlock("198.51.100.9/32", time.Hour, now), now); err != nil {
		t.Fatal(err)
	}

	for i, ahead := range []time.Duration{2 * time.Minute, time.Hour, 24 * time.Hour, 80 * 365 * 24 * time.Hour} {
		at := now.Add(ahead)
		peer.send(block.Entry{
			Prefix: netip.PrefixFrom(netip.AddrFrom4([4]byte{203, 0, 113, byte(i)}), 32),
			Kind:   block.Block,
			Cause:  block.Dictionary,
			Scope:  block.ScopeMX,
			Stamp:  block.StampAt(at),
			Until:  at.Add(time.Hour),
		})
		peer.send(block.Entry{
			Prefix: netip.PrefixFrom(netip.AddrFrom4([4]byte{203, 0, 112, byte(i)}), 32),
			Kind:   block.Block,
			Cause:  block.Manual,
			Scope:  block.ScopeAll,
			Stamp:  block.StampAt(at),
		})
		peer.send(block.Entry{
			Prefix: mustPrefix("198.51.100.0/24"),
			Kind:   block.Clear,
			Stamp:  block.StampAt(at),
			Until:  at.Add(time.Hour),
		})
	}

	for i := range 4 {
		for _, p := range []string{fmt.Sprintf("203.0.113.%d/32", i), fmt.Sprintf("203.0.112.%d/32", i)} {
			if peer.drops(p) {
				t.Errorf("%s is dropped before the block's timestamp", p)
			}
		}
	}
	if !peer.drops("198.51.100.9/32") {
		t.Error("a future unblock took effect")
	}

	e := autoBlock("198.51.100.8/32", time.Hour, now)
	if _, err := n.table.Apply(e, now); err != nil {
		t.Fatal(err)
	}
	decision := n.table.Decide(e.Prefix, now)
	if decision.By == nil || decision.By.Stamp.Time().After(now.Add(time.Second)) {
		t.Errorf("a new local block is %+v, want a timestamp of about %v", decision.By, now)
	}
	stats := n.Stats()
	if stats.Early == 0 {
		t.Error("Stats().Early = 0, want the future entries counted")
	}
	if stats.Muted != "" {
		t.Errorf("the node is muted (%s), want it to keep publishing", stats.Muted)
	}
}

// Announced epochs of nonexistent nodes cannot exceed the limit on origin logs, and are soon evicted.
func TestFakeOriginsAreBoundedAndEvicted(t *testing.T) {
	now := simStart.Add(time.Second)
	n, _ := newStandaloneNode(t, "mx2", &now, Options{})

	for from := 0; from < 2*maxOriginLogs; from += 200 {
		b := binary.AppendUvarint(append(appendHeader(nil, kindDigest), 0), unixMillis(now))
		var list []digestEntry
		for i := range 200 {
			list = append(list, digestEntry{
				origin: fmt.Sprintf("fake%d", from+i),
				epoch:  block.NewEpoch(simStart, uint64(i)),
				known:  rangeSet{{1, 5}},
			})
		}
		b, _ = appendDigest(b, list, math.MaxInt)
		n.Receive("mx1", b)
	}

	if len(n.logs) > maxOriginLogs {
		t.Errorf("the node has %d origin logs, want at most %d", len(n.logs), maxOriginLogs)
	}
	if d := n.Digest(); len(d) > maxDigest {
		t.Errorf("the digest has %d bytes, want at most %d", len(d), maxDigest)
	}

	for range 40 { // pulls for the announced entries time out meanwhile
		now = now.Add(30 * time.Second)
		n.Tick(now)
	}

	e := createdBy("mx3", block.NewEpoch(now, 1), 1, now, autoBlock("198.51.100.1/32", time.Hour, now))
	n.Receive("mx3", recordsMessage([]block.Entry{e}))
	if !n.table.Decide(e.Prefix, now).Drop {
		t.Errorf("no capacity for a legitimate node among %d origin logs", len(n.logs))
	}
}

// evidenceMessage returns an evidence message about n sources.
func evidenceMessage(origin string, first, n int, penalty, accepted uint64, now time.Time) []byte {
	b := binary.AppendUvarint(appendString(appendHeader(nil, kindEvidence), origin), unixMillis(now))
	b = binary.BigEndian.AppendUint64(b, unixMillis(now))
	for i := range n {
		b = binary.BigEndian.AppendUint32(append(b, 4), uint32(198<<24|18<<16)+uint32(first+i))
		b = binary.AppendVarint(b, 0)
		b = binary.AppendUvarint(b, penalty)
		b = binary.AppendUvarint(b, accepted)
	}
	return b
}

// A malicious node cannot get a source blocked by itself, can add only limited credit to a source, and cannot crowd out
// the evidence of other nodes.
func TestMaliciousEvidenceHasLimitedEffect(t *testing.T) {
	now := simStart.Add(time.Second)
	n, _ := newStandaloneNode(t, "mx2", &now, Options{Evidence: EvidenceOptions{Max: 400}})
	source := func(i int) netip.Prefix {
		return netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}), 32)
	}

	for range 3 { // repeat the message with a newer timestamp each time
		n.Receive("mx1", evidenceMessage("mx1", 0, 1000, 1<<40, 1<<40, now))
		now = now.Add(time.Second)
	}
	if s := n.Stats(); s.Evidence != 100 {
		t.Errorf("one node fills %d records, want 100", s.Evidence)
	}
	if points, accepted := n.RemoteEvidence(source(5)); points > 50 || accepted != maxAcceptedMessages {
		t.Errorf("RemoteEvidence = %.1f, %d, want at most 50 and exactly %d", points, accepted, maxAcceptedMessages)
	}

	if !n.ShareEvidence(source(5000), 50, 0) {
		t.Error("no capacity for this node's own evidence")
	}
	n.Receive("mx3", evidenceMessage("mx3", 5000, 1, 30, 0, now))
	if points, _ := n.RemoteEvidence(source(5000)); points < 29 {
		t.Error("no capacity for a legitimate peer's evidence")
	}

	n.Receive("mx1", evidenceMessage("mx3", 5000, 1, 0, 4000, now.Add(time.Second)))
	if _, accepted := n.RemoteEvidence(source(5000)); accepted != 0 {
		t.Error("evidence with a forged origin was accepted")
	}

	for i := range 9 { // the attacker uses many node names
		name := fmt.Sprintf("fake%d", i)
		n.Receive(name, evidenceMessage(name, 0, 1000, 40, 0, now))
	}
	if s := n.Stats(); s.Evidence > 301 {
		t.Errorf("other nodes fill %d records, want at most 301", s.Evidence)
	}
	for i := range 90 {
		if !n.ShareEvidence(source(6000+i), 50, 0) {
			t.Fatal("no capacity for this node's own evidence")
		}
	}

	now = now.Add(3 * time.Hour)
	n.Tick(now)
	if store := &n.evidence; len(store.originIDs) > 0 || len(store.recordCounts) > 0 {
		t.Errorf("after expiry, the IDs %v and counts %v remain, want none", store.originIDs, store.recordCounts)
	}
}
