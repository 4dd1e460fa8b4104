package known

import (
	"encoding/binary"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/netkey"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/scripts/seeds"
)

var testStart = time.Date(2026, 11, 2, 9, 0, 0, 0, time.UTC)

// host is a Sources with a clock that the test controls.
type host struct {
	*Sources
	now time.Time
}

// newHost returns a host that has been accepting mail for a month.
func newHost() *host {
	h := &host{New(1), testStart.AddDate(0, -1, 0)}
	for range 30 {
		h.observe(maillog.Delivered, "198.51.100.1")
		h.now = h.now.AddDate(0, 0, 1)
	}
	h.now = testStart
	return h
}

func (h *host) observe(k maillog.Kind, source string) {
	h.Observe(&maillog.Event{Kind: k, Source: netip.MustParseAddr(source), Time: h.now}, h.now)
}

func (h *host) login(user uint64, source string) {
	h.Observe(&maillog.Event{Kind: maillog.AuthSuccess, Source: netip.MustParseAddr(source), Time: h.now, User: user}, h.now)
}

func (h *host) setDay(n int) { h.now = testStart.AddDate(0, 0, n) }

func (h *host) describe(source string) string {
	return h.Lookup(netip.MustParseAddr(source), h.now).String()
}

// TestSourcesStayKnownForFourWeeks follows several sources over time, and checks when and why each is known.
func TestSourcesStayKnownForFourWeeks(t *testing.T) {
	h := newHost()
	seen := map[string]map[string][2]int{} // source -> reason -> first and last day
	for day := range 60 {
		h.setDay(day)
		switch {
		case day == 0:
			h.observe(maillog.Delivered, "192.0.2.1") // mail on a single day is not enough
			h.observe(maillog.Delivered, "192.0.2.1")
			h.observe(maillog.OutboundDelivery, "192.0.2.3")
			h.login(7, "192.0.2.4")
			h.observe(maillog.UnknownRecipient, "192.0.2.5")
			h.observe(maillog.Greylisted, "192.0.2.5")
			h.observe(maillog.Delivered, "127.0.0.1")
		case day == 20:
			h.observe(maillog.Delivered, "192.0.2.6")
		}
		if day == 0 || day == 20 {
			h.observe(maillog.Delivered, "2001:db8:2::1") // the addresses of a /64 count as one source
			h.observe(maillog.Delivered, fmt.Sprintf("2001:db8:2::%d", day+2))
		}
		if day%7 == 1 && day < 30 {
			h.observe(maillog.Delivered, "192.0.2.7") // a weekly newsletter
		}
		for _, a := range []string{"192.0.2.1", "2001:db8:2::ffff", "192.0.2.3", "192.0.2.4", "192.0.2.5", "192.0.2.6", "192.0.2.7", "127.0.0.1"} {
			if why := h.describe(a); why != "" {
				if seen[a] == nil {
					seen[a] = map[string][2]int{}
				}
				x, ok := seen[a][why]
				if !ok {
					x[0] = day
				}
				x[1] = day
				seen[a][why] = x
			}
		}
	}
	want := map[string]map[string][2]int{
		"2001:db8:2::ffff": {"mail accepted on 2 days": {20, 27}},
		"192.0.2.3":        {"receives mail from local users": {0, 27}},
		"192.0.2.4":        {"local users log in from it": {0, 27}},
		"192.0.2.7":        {"mail accepted on 2 days": {8, 49}, "mail accepted on 3 days": {15, 42}, "mail accepted on 4 days": {22, 35}},
	}
	if !maps.EqualFunc(seen, want, maps.Equal) {
		t.Errorf("%v\nwant %v", seen, want)
	}
}

// TestOneDayOfMailMakesSenderKnownOnNewHost checks that one day with accepted mail makes a source known during the
// host's first week. A message that is later rejected does not count.
func TestOneDayOfMailMakesSenderKnownOnNewHost(t *testing.T) {
	h := &host{New(1), testStart}
	h.observe(maillog.Delivered, "192.0.2.1")
	h.observe(maillog.Delivered, "192.0.2.2")
	h.Observe(&maillog.Event{Kind: maillog.SpamReject, RevokesDelivery: true, Source: netip.MustParseAddr("192.0.2.2"), Time: h.now}, h.now)
	for day := range 10 {
		h.setDay(day)
		want := ""
		if day < newHostDays {
			want = "mail accepted on 1 day"
		}
		if a, b := h.describe("192.0.2.1"), h.describe("192.0.2.2"); a != want || b != "" {
			t.Errorf("day %d: %q, %q", day, a, b)
		}
	}
}

// TestBackfillOrderDoesNotMatter checks that a new host that reads two weeks of logs immediately knows the sources with
// mail on two days, in whatever order it reads the events.
func TestBackfillOrderDoesNotMatter(t *testing.T) {
	var events []maillog.Event
	for day := range 14 {
		for i := range 20 {
			if i == 0 || i == day {
				events = append(events, maillog.Event{Kind: maillog.Delivered, Source: netip.AddrFrom4([4]byte{192, 0, 2, byte(i)}), Time: testStart.AddDate(0, 0, day-14)})
			}
		}
	}
	r := rand.New(rand.NewPCG(seeds.ForTest(t), 0))
	for range 20 {
		r.Shuffle(len(events), func(i, j int) { events[i], events[j] = events[j], events[i] })
		h := &host{New(r.Uint64()), testStart}
		for i := range events {
			h.Observe(&events[i], h.now)
		}
		if known, _ := h.Changes(h.now, false); len(known) != 1 || h.describe("192.0.2.0") != "mail accepted on 14 days" {
			t.Errorf("%v, %q", known, h.describe("192.0.2.0"))
		}
	}
}

// TestCompromisedAccountMakesNoSourceKnown checks that an account used from more than ten sources in one day makes none
// of them known, not even the first ten.
func TestCompromisedAccountMakesNoSourceKnown(t *testing.T) {
	h := newHost()
	from := func(i int) string { return fmt.Sprintf("203.0.113.%d", i) }
	known := func(n int) (k int) {
		for i := range n {
			if h.describe(from(i)) != "" {
				k++
			}
		}
		return k
	}
	for i := range 30 {
		h.login(1<<40+5, from(i))
		h.login(1<<40+6, "192.0.2.6") // a legitimate user
		if k := known(i + 1); i < maxLoginSources && k != i+1 || i >= 2*maxLoginSources && k > 0 {
			t.Errorf("after logins from %d sources, %d are known", i+1, k)
		}
	}
	for range 3 { // the result must survive a restart and midnight
		h = &host{h.saveAndRestore(t, 1), h.now.AddDate(0, 0, 1)}
		if known(30) > 0 || h.describe("192.0.2.6") == "" {
			t.Errorf("%d attacker sources are known; the legitimate user's source: %q", known(30), h.describe("192.0.2.6"))
		}
	}
}

// saveAndRestore saves the host's records and returns a new Sources that has restored them.
func (h *host) saveAndRestore(t *testing.T, seed uint64) *Sources {
	t.Helper()
	file := map[string][]byte{}
	put := func(name string, val []byte) {
		file[name] = val
		if val == nil {
			delete(file, name)
		}
	}
	h.markAllDirty()
	h.saveAll = false
	h.Save(put, h.now)
	if len(file) > maxShardsPerSave {
		t.Errorf("one Save wrote %d shards", len(file))
	}
	h.ForceSave()
	h.Save(put, h.now)
	next := New(seed)
	found, err := next.Restore(func(name string) []byte { return file[name] }, h.now)
	if err != nil || !found {
		t.Errorf("restore: %v, %v", found, err)
	}
	return next
}

// TestSaveAndRestore checks that saved sources are restored, even with a different seed, and that corrupt shards are
// reported and overwritten.
func TestSaveAndRestore(t *testing.T) {
	h := newHost()
	for i := range 5000 {
		a := fmt.Sprintf("10.0.%d.%d", i/250, i%250)
		h.now = testStart
		h.observe([]maillog.Kind{maillog.Delivered, maillog.OutboundDelivery}[i%2], a)
		h.now = testStart.AddDate(0, 0, 1)
		h.observe(maillog.Delivered, a)
	}
	h.MergeFromPeer([]netip.Addr{netip.MustParseAddr("2001:db8:9::")}, h.now)
	want, _ := h.Changes(h.now, true)
	for _, seed := range []uint64{1, 2} {
		got, _ := h.saveAndRestore(t, seed).Changes(h.now, true)
		sortAddrs(got)
		if !slices.Equal(got, sortAddrs(want)) {
			t.Errorf("seed %d: %d known, want %d", seed, len(got), len(want))
		}
	}
	n := 0
	_, err := New(1).Restore(func(string) []byte {
		n++
		return [][]byte{{}, {9}, {storeVersion, 1}, nil}[n%4]
	}, h.now)
	if err == nil {
		t.Error("Restore accepted corrupt shards")
	}
	file := map[string][]byte{shardStateKey(7): {9}}
	next := New(1)
	_, _ = next.Restore(func(name string) []byte { return file[name] }, h.now)
	next.Save(func(name string, val []byte) { file[name] = val }, h.now)
	if file[shardStateKey(7)] != nil {
		t.Error("Save did not overwrite the corrupt shard, so every start would report it")
	}
	if found, err := New(1).Restore(func(string) []byte { return nil }, h.now); found || err != nil {
		t.Errorf("Restore of an empty state: found %v, error %v", found, err)
	}
}

func sortAddrs(list []netip.Addr) []netip.Addr {
	slices.SortFunc(list, netip.Addr.Compare)
	return list
}

// TestIncrementalChangesMatchLookup checks that applying the results of Changes yields the same set of known sources as
// Lookup.
func TestIncrementalChangesMatchLookup(t *testing.T) {
	h := newHost()
	r := rand.New(rand.NewPCG(seeds.ForTest(t), 0))
	kernel := map[netip.Addr]bool{}
	for round := range 300 {
		for range 200 {
			a := fmt.Sprintf("10.0.%d.%d", r.IntN(4), r.IntN(250))
			switch r.IntN(8) {
			case 0:
				h.observe(maillog.OutboundDelivery, a)
			case 1:
				h.login(r.Uint64N(30)<<32, a)
			case 2:
				h.MergeFromPeer([]netip.Addr{netip.MustParseAddr(a)}, h.now)
			default:
				h.observe(maillog.Delivered, a)
			}
		}
		h.now = h.now.Add(time.Duration(r.IntN(20)) * time.Hour)
		if r.IntN(20) == 0 {
			h.now = h.now.AddDate(0, 0, r.IntN(40))
		}
		if r.IntN(20) == 0 {
			h.ClearPeerReports()
		}
		h.Save(func(string, []byte) {}, h.now)
		known, removed := h.Changes(h.now, false)
		for _, a := range removed {
			delete(kernel, a)
		}
		for _, a := range known {
			kernel[a] = true
		}
		want := 0
		for k := range 4 * 250 {
			a := netip.MustParseAddr(fmt.Sprintf("10.0.%d.%d", k/250, k%250))
			if is := h.Lookup(a, h.now).Known(); is != kernel[a] {
				t.Fatalf("round %d: %s: known %v, in the simulated BPF map %v", round, a, is, kernel[a])
			} else if is {
				want++
			}
		}
		delete(kernel, netip.MustParseAddr("198.51.100.1"))
		if len(kernel) != want || h.ReportedCount() < want || h.ReportedCount() > want+1 {
			t.Fatalf("round %d: %d in the simulated BPF map, %d reported, want %d", round, len(kernel), h.ReportedCount(), want)
		}
	}
}

// TestEvictionKeepsRegularSenders checks that frequent senders stay in a full table, whatever unknown clients and peers
// add to it.
func TestEvictionKeepsRegularSenders(t *testing.T) {
	h := newHost()
	source := func(net, i int) netip.Addr {
		return netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, uint32(net<<24+i))))
	}
	h.shardCapacity = 64
	const capacity, regulars = 64 * numShards, 20_000
	for day := range 3 {
		h.setDay(day)
		for i := range regulars {
			h.Observe(&maillog.Event{Kind: maillog.Delivered, Source: source(10, i), Time: h.now}, h.now)
		}
	}
	all, _ := h.Changes(h.now, false)
	if len(all) != regulars+1 || h.EvictedToday() > 0 {
		t.Errorf("%d known, %d evicted", len(all), h.EvictedToday())
	}
	for i := range capacity {
		h.Observe(&maillog.Event{Kind: maillog.Delivered, Source: source(11, i), Time: h.now}, h.now)
		h.MergeFromPeer([]netip.Addr{source(12, i)}, h.now)
	}
	if known, removed := h.Changes(h.now, false); len(removed) > 0 || h.EvictedToday() > 0 {
		t.Errorf("%d added, %d removed, %d evicted", len(known), len(removed), h.EvictedToday())
	}
	if n := h.size(); n > capacity {
		t.Errorf("%d sources are tracked, which exceeds the capacity", n)
	}
	h.setDay(3)
	for i := range capacity {
		h.Observe(&maillog.Event{Kind: maillog.OutboundDelivery, Source: source(13, i), Time: h.now}, h.now)
	}
	_, _ = h.Changes(h.now, false)
	if h.EvictedToday() == 0 || h.ReportedCount() > capacity {
		t.Errorf("%d known, %d evicted", h.ReportedCount(), h.EvictedToday())
	}
	for i := range regulars {
		if !h.Lookup(source(10, i), h.now).Known() {
			t.Fatal("a sender with mail on three days was evicted for a destination of outbound mail")
		}
	}
}

func (s *Sources) size() (n int) {
	for i := range s.shards {
		n += len(s.shards[i].records)
	}
	return n
}

// TestPeerReportsExpireAndAreNotForwarded checks that a peer's report lasts for a week or until it is cleared, and that
// it is not replicated to other peers.
func TestPeerReportsExpireAndAreNotForwarded(t *testing.T) {
	h := newHost()
	a := netip.MustParseAddr("192.0.2.9")
	for day := range 10 {
		h.setDay(day)
		if day == 0 {
			h.MergeFromPeer([]netip.Addr{a}, h.now)
		}
		if w := h.Lookup(a, h.now); w.Known() != (day < peerReportDays) || w.KnownLocally() {
			t.Errorf("day %d: %+v", day, w)
		}
	}
	h.MergeFromPeer([]netip.Addr{a}, h.now)
	var offered []netip.Addr
	for n := 0; ; {
		var list []netip.Addr
		list, n = h.LocallyKnownInShard(n, h.now)
		if true {
			offered = append(offered, list...)
		}
		if n == 0 {
			break
		}
	}
	if len(offered) != 1 || offered[0] != netip.MustParseAddr("198.51.100.1") {
		t.Errorf("sources offered to peers: %v", offered)
	}
	h.ClearPeerReports()
	if h.describe("192.0.2.9") != "" {
		t.Error("the source is still known after ClearPeerReports")
	}
}

// TestRecoversFromClockJump checks that a clock that is temporarily years ahead neither keeps a source known forever
// nor prevents it from becoming known.
func TestRecoversFromClockJump(t *testing.T) {
	h := newHost()
	h.now = testStart.AddDate(9, 0, 0)
	h.observe(maillog.Delivered, "192.0.2.1")
	h.observe(maillog.OutboundDelivery, "192.0.2.1")
	h.setDay(1)
	if why := h.describe("192.0.2.1"); why != "" {
		t.Errorf("%q", why)
	}
	for day := range 3 {
		h.setDay(day)
		h.observe(maillog.Delivered, "192.0.2.1")
		h.observe(maillog.OutboundDelivery, "192.0.2.1")
	}
	if why := h.describe("192.0.2.1"); why != "mail accepted on 3 days, receives mail from local users" {
		t.Errorf("%q", why)
	}
}

// BenchmarkNote measures the cost of observing one accepted message with half a million senders in the table.
func BenchmarkNote(b *testing.B) {
	h := newHost()
	list := make([]maillog.Event, 500_000)
	for i := range list {
		list[i] = maillog.Event{
			Kind:   maillog.Delivered,
			Source: netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, uint32(10<<24+i)))),
			Time:   h.now,
		}
		h.Observe(&list[i], h.now)
	}
	b.ResetTimer()
	for i := range b.N {
		h.Observe(&list[i*7919%len(list)], h.now)
	}
}

// TestFloodOfMessagesDoesNotEvictKnownSenders accepts mail from each of many /64s in one network.
func TestFloodOfMessagesDoesNotEvictKnownSenders(t *testing.T) {
	h := newHost()
	h.shardCapacity = 64
	h.login(1, "192.0.2.1")
	h.login(2, "2001:db8:ffff::1")
	for i := range 100 * numShards {
		h.Observe(&maillog.Event{Kind: maillog.Delivered, Source: netkey.Addr(0x20010db8<<32 | uint64(i))}, h.now)
	}
	for _, source := range []string{"192.0.2.1", "2001:db8:ffff::1"} {
		if h.describe(source) == "" {
			t.Errorf("after the flood, %s is unknown, want it known for its login", source)
		}
	}
}
