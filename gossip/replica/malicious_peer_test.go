package replica

import (
	"encoding/binary"
	"fmt"
	"math"
	"net/netip"
	"slices"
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

func (l *maliciousPeer) send(e block.Entry) {
	l.seq++
	e.Origin, e.Epoch, e.Seq = "mx1", block.NewEpoch(simStart, 1), l.seq
	if e.Stamp == 0 {
		e.Stamp = block.StampAt(*l.now)
	}
	e.Since = e.Stamp.Time()
	l.target.Receive("mx1", recordsMessage([]block.Entry{e}))
}

func (l *maliciousPeer) drops(p string) bool {
	return l.target.table.Decide(mustPrefix(p), *l.now).Drop
}

// A peer cannot block, allow or unblock an excessively wide prefix.
func TestOverlyWidePrefixesAreRejected(t *testing.T) {
	now := simStart.Add(time.Second)
	n, _ := newStandaloneNode(t, "mx2", &now, Options{})
	l := maliciousPeer{target: n, now: &now}
	mine := autoBlock("198.51.100.9/32", time.Hour, now)
	if _, err := n.table.Apply(mine, now); err != nil {
		t.Fatal(err)
	}
	for _, p := range []string{"0.0.0.0/0", "::/0", "0.0.0.0/1", "128.0.0.0/1", "198.0.0.0/8", "198.50.0.0/15", "2000::/3", "2001:db8::/31"} {
		for _, e := range []block.Entry{
			{Kind: block.Block, Cause: block.Manual, Scope: block.ScopeAll},
			{Kind: block.Block, Cause: block.Dictionary, Scope: block.ScopeMX, Until: now.Add(time.Hour)},
			{Kind: block.Allow}, {Kind: block.Disallow}, {Kind: block.Clear, Until: now.Add(time.Hour)},
		} {
			e.Prefix = mustPrefix(p)
			was := n.Stats()
			l.send(e)
			if s := n.Stats(); s.Refused != was.Refused+1 || s.Merged != was.Merged || !slices.ContainsFunc(s.Alarms, func(a Alarm) bool { return a.Key == "refused mx1" }) {
				t.Errorf("%s of %s: %+v", e.Kind, p, s)
			}
		}
	}
	// A prefix that an operator may block manually is not enforced if the block is automatic.
	for _, p := range []string{"198.51.100.0/24", "198.51.100.0/31", "2001:db8:1::/48", "2001:db8:1:1::25/127"} {
		l.send(block.Entry{
			Prefix: mustPrefix(p),
			Kind:   block.Block,
			Cause:  block.Dictionary,
			Scope:  block.ScopeMX,
			Until:  now.Add(time.Hour),
		})
	}
	for _, p := range []string{"198.51.100.1/32", "2001:db8:1:2::/64"} {
		if l.drops(p) {
			t.Errorf("%s is dropped", p)
		}
	}
	if !l.drops("198.51.100.9/32") {
		t.Error("an excessively wide unblock took effect")
	}
}

// Regardless of the expiry that an entry claims, an automatic block ends a week after its timestamp, and a grace period
// ends after 30 days.
func TestExcessiveExpiryIsCapped(t *testing.T) {
	now := simStart.Add(time.Second)
	n, _ := newStandaloneNode(t, "mx2", &now, Options{})
	l := maliciousPeer{target: n, now: &now}
	begin := now
	l.send(block.Entry{
		Prefix: mustPrefix("198.51.100.1/32"),
		Kind:   block.Block,
		Cause:  block.Dictionary,
		Scope:  block.ScopeMX,
		Until:  now.Add(50 * 365 * 24 * time.Hour),
	})
	l.send(block.Entry{
		Prefix: mustPrefix("198.51.0.0/16"),
		Kind:   block.Clear,
		Stamp:  block.StampAt(now.Add(-time.Second)),
		Until:  now.Add(50 * 365 * 24 * time.Hour),
	})
	l.send(block.Entry{
		Prefix: mustPrefix("203.0.113.1/32"),
		Kind:   block.Block,
		Cause:  block.Dictionary,
		Scope:  block.ScopeMX,
		Until:  now.Add(50 * 365 * 24 * time.Hour),
	})
	at := func(d time.Duration) {
		now = begin.Add(d)
		n.table.Expire(now)
		n.Tick(now)
	}
	for _, c := range []struct {
		after         time.Duration
		held, blocked bool
	}{{0, true, true}, {block.MaxAutomatic - 2*time.Second, true, true}, {block.MaxAutomatic + 2*time.Second, true, false}, {block.MaxHold - 2*time.Minute, true, false}, {block.MaxHold + 2*time.Second, false, false}} {
		at(c.after)
		if got := l.drops("203.0.113.1/32"); got != c.blocked {
			t.Errorf("after %s: dropped = %v", c.after, got)
		}
		if l.drops("198.51.100.1/32") {
			t.Errorf("after %s an unblocked address is dropped", c.after)
		}
		p := netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 51, 100, byte(100 + c.after/(24*time.Hour))}), 32)
		if _, err := n.table.Apply(autoBlock(p.String(), time.Hour, now), now); err != nil && c.held == false {
			t.Error(err)
		}
		if got := l.drops(p.String()); got == c.held {
			t.Errorf("after %s: new block in the unblocked prefix enforced = %v", c.after, got)
		}
	}
}

// Entries with future timestamps take effect only when that time comes, and do not advance the local HLC. In
// particular, a future unblock cancels nothing now.
func TestEntriesWithFutureTimestampsAreDeferred(t *testing.T) {
	now := simStart.Add(time.Second)
	n, _ := newStandaloneNode(t, "mx2", &now, Options{})
	l := maliciousPeer{target: n, now: &now}
	if _, err := n.table.Apply(autoBlock("198.51.100.9/32", time.Hour, now), now); err != nil {
		t.Fatal(err)
	}
	for i, ahead := range []time.Duration{2 * time.Minute, time.Hour, 24 * time.Hour, 80 * 365 * 24 * time.Hour} {
		at := now.Add(ahead)
		l.send(block.Entry{
			Prefix: netip.PrefixFrom(netip.AddrFrom4([4]byte{203, 0, 113, byte(i)}), 32),
			Kind:   block.Block,
			Cause:  block.Dictionary,
			Scope:  block.ScopeMX,
			Stamp:  block.StampAt(at),
			Until:  at.Add(time.Hour),
		})
		l.send(block.Entry{
			Prefix: netip.PrefixFrom(netip.AddrFrom4([4]byte{203, 0, 112, byte(i)}), 32),
			Kind:   block.Block,
			Cause:  block.Manual,
			Scope:  block.ScopeAll,
			Stamp:  block.StampAt(at),
		})
		l.send(block.Entry{Prefix: mustPrefix("198.51.100.0/24"), Kind: block.Clear, Stamp: block.StampAt(at), Until: at.Add(time.Hour)})
	}
	for i := range 4 {
		for _, p := range []string{fmt.Sprintf("203.0.113.%d/32", i), fmt.Sprintf("203.0.112.%d/32", i)} {
			if l.drops(p) {
				t.Errorf("%s is dropped before the block's timestamp", p)
			}
		}
	}
	if !l.drops("198.51.100.9/32") {
		t.Error("a future unblock took effect")
	}
	e := autoBlock("198.51.100.8/32", time.Hour, now)
	if _, err := n.table.Apply(e, now); err != nil {
		t.Fatal(err)
	}
	d := n.table.Decide(e.Prefix, now)
	if d.By == nil || d.By.Stamp.Time().After(now.Add(time.Second)) {
		t.Errorf("the HLC was advanced: %+v", d.By)
	}
	if s := n.Stats(); s.Early == 0 || s.Muted != "" {
		t.Errorf("%+v", s)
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
			list = append(list, digestEntry{fmt.Sprintf("ghost%d", from+i), block.NewEpoch(simStart, uint64(i)), rangeSet{{1, 5}}})
		}
		b, _ = appendDigest(b, list, math.MaxInt)
		n.Receive("mx1", b)
	}
	if len(n.logs) > maxOriginLogs {
		t.Errorf("%d origin logs", len(n.logs))
	}
	if d := n.Digest(); len(d) > maxDigest {
		t.Errorf("a digest of %d bytes", len(d))
	}
	for range 40 { // pulls for the announced entries time out meanwhile
		now = now.Add(30 * time.Second)
		n.Tick(now)
	}
	e := autoBlock("198.51.100.1/32", time.Hour, now)
	e.Origin, e.Epoch, e.Seq, e.Stamp, e.Since = "mx3", block.NewEpoch(now, 1), 1, block.StampAt(now), now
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
		b = binary.AppendUvarint(binary.AppendUvarint(binary.AppendVarint(b, 0), penalty), accepted)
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
		t.Errorf("one node fills %d records", s.Evidence)
	}
	if bad, ok := n.RemoteEvidence(source(5)); bad > 50 || ok != maxAcceptedMessages {
		t.Errorf("%.1f points and %d messages", bad, ok)
	}
	if !n.ShareEvidence(source(5000), 50, 0) {
		t.Error("no capacity for this node's own evidence")
	}
	n.Receive("mx3", evidenceMessage("mx3", 5000, 1, 30, 0, now))
	if bad, _ := n.RemoteEvidence(source(5000)); bad < 29 {
		t.Error("no capacity for a legitimate peer's evidence")
	}
	n.Receive("mx1", evidenceMessage("mx3", 5000, 1, 0, 4000, now.Add(time.Second)))
	if _, ok := n.RemoteEvidence(source(5000)); ok != 0 {
		t.Error("evidence with a forged origin was accepted")
	}
	for i := range 9 { // the attacker uses many node names
		name := fmt.Sprintf("ghost%d", i)
		n.Receive(name, evidenceMessage(name, 0, 1000, 40, 0, now))
	}
	if s := n.Stats(); s.Evidence > 301 {
		t.Errorf("other nodes fill %d records", s.Evidence)
	}
	for i := range 90 {
		if !n.ShareEvidence(source(6000+i), 50, 0) {
			t.Fatal("no capacity for this node's own evidence")
		}
	}
	now = now.Add(3 * time.Hour)
	n.Tick(now)
	if v := &n.evidence; len(v.originIDs) > 0 || len(v.recordCounts) > 0 {
		t.Errorf("node names remain after their evidence expired: %v %v", v.originIDs, v.recordCounts)
	}
}
