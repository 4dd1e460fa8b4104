package known

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/lib/netkey"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/scripts/seeds"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

var testStart = time.Date(2026, 11, 2, 9, 0, 0, 0, time.UTC)

var addr = netip.MustParseAddr

const (
	seed          = 1              // of the hash function
	regularSender = "198.51.100.1" // sends the mail of newHost
)

// These are the values of the second argument of Changes.
const (
	onlyChanges = false
	allKnown    = true
)

// addrIn returns address number i of an IPv4 /8.
func addrIn(network byte, i int) netip.Addr {
	return netip.AddrFrom4([4]byte{network, byte(i >> 16), byte(i >> 8), byte(i)})
}

// host is a Sources with a clock that the test controls.
type host struct {
	*Sources
	now time.Time
}

// newHost returns a host that has been accepting mail for a month.
func newHost() *host {
	h := &host{New(seed), testStart.AddDate(0, -1, 0)}
	for range 30 {
		h.observe(maillog.Delivered, regularSender)
		h.now = h.now.AddDate(0, 0, 1)
	}
	h.now = testStart
	return h
}

func (h *host) observe(k maillog.Kind, source string) {
	h.Observe(&maillog.Event{Kind: k, Source: netip.MustParseAddr(source), Time: h.now}, h.now)
}

func (h *host) login(user uint64, source string) {
	h.Observe(&maillog.Event{Kind: maillog.AuthSuccess, Source: addr(source), Time: h.now, User: user}, h.now)
}

// setDay sets the clock to n days after testStart.
func (h *host) setDay(n int) { h.now = testStart.AddDate(0, 0, n) }

// describe returns why a source is known, or "" if it is not.
func (h *host) describe(source string) string {
	return h.Lookup(netip.MustParseAddr(source), h.now).String()
}

// wantReasons checks why a source is known. An empty want means that it is unknown.
func (h *host) wantReasons(t *testing.T, source, want string) {
	t.Helper()
	if got := h.describe(source); got != want {
		t.Errorf("Lookup(%s) on %s = %q, want %q", source, h.now.Format(time.DateOnly), got, want)
	}
}

// TestSourcesStayKnownForFourWeeks follows several sources over time, and checks when and why each is known.
func TestSourcesStayKnownForFourWeeks(t *testing.T) {
	// The result has the first and last day of each reason for each source. An event counts for 28 days.
	type span struct{ First, Last int }
	want := map[string]map[string]span{
		"127.0.0.1": {},
		"192.0.2.1": {},
		"192.0.2.3": {"receives mail from local users": {0, 27}},
		"192.0.2.4": {"local users log in from it": {0, 27}},
		"192.0.2.5": {},
		"192.0.2.6": {},
		"192.0.2.7": {
			"mail accepted on 2 days": {8, 49},
			"mail accepted on 3 days": {15, 42},
			"mail accepted on 4 days": {22, 35},
		},
		"2001:db8:2::ffff": {"mail accepted on 2 days": {20, 27}},
	}
	got := map[string]map[string]span{}
	for source := range want {
		got[source] = map[string]span{}
	}

	h := newHost()
	for day := range 60 {
		h.setDay(day)
		switch day {
		case 0:
			h.observe(maillog.Delivered, "192.0.2.1") // mail on a single day is not enough
			h.observe(maillog.Delivered, "192.0.2.1")
			h.observe(maillog.OutboundDelivery, "192.0.2.3")
			h.login(7, "192.0.2.4")
			h.observe(maillog.UnknownRecipient, "192.0.2.5")
			h.observe(maillog.Greylisted, "192.0.2.5")
			h.observe(maillog.Delivered, "127.0.0.1")
		case 20:
			h.observe(maillog.Delivered, "192.0.2.6")
		}
		if day == 0 || day == 20 {
			h.observe(maillog.Delivered, "2001:db8:2::1") // the addresses of a /64 count as one source
			h.observe(maillog.Delivered, fmt.Sprintf("2001:db8:2::%d", day+2))
		}
		if day%7 == 1 && day < 30 {
			h.observe(maillog.Delivered, "192.0.2.7") // a weekly newsletter
		}

		for source, spans := range got {
			why := h.describe(source)
			if why == "" {
				continue
			}
			first := day
			if earlier, ok := spans[why]; ok {
				first = earlier.First
			}
			spans[why] = span{first, day}
		}
	}

	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("days on which the sources are known mismatch (-want +got):\n%s", diff)
	}
}

// TestOneDayOfMailMakesSenderKnownOnNewHost checks that one day with accepted mail makes a source known during the
// host's first week. A message that is later rejected does not count.
func TestOneDayOfMailMakesSenderKnownOnNewHost(t *testing.T) {
	h := &host{New(seed), testStart}
	h.observe(maillog.Delivered, "192.0.2.1")
	h.observe(maillog.Delivered, "192.0.2.2")
	rejection := maillog.Event{Kind: maillog.SpamReject, RevokesDelivery: true, Source: addr("192.0.2.2"), Time: h.now}
	h.Observe(&rejection, h.now)

	for day := range 10 {
		h.setDay(day)
		want := ""
		if day < newHostDays {
			want = "mail accepted on 1 day"
		}
		h.wantReasons(t, "192.0.2.1", want)
		h.wantReasons(t, "192.0.2.2", "")
	}
}

// TestBackfillOrderDoesNotMatter checks that a new host that reads two weeks of logs immediately knows the sources with
// mail on two days, in whatever order it reads the events.
func TestBackfillOrderDoesNotMatter(t *testing.T) {
	// Source 0 sends mail on every day, and source i only on day i.
	var events []maillog.Event
	for day := range 14 {
		for i := range 20 {
			if i == 0 || i == day {
				events = append(events, maillog.Event{
					Kind:   maillog.Delivered,
					Source: netip.AddrFrom4([4]byte{192, 0, 2, byte(i)}),
					Time:   testStart.AddDate(0, 0, day-14),
				})
			}
		}
	}

	rnd := rand.New(rand.NewPCG(seeds.ForTest(t), 0))
	for range 20 {
		rnd.Shuffle(len(events), func(i, j int) { events[i], events[j] = events[j], events[i] })
		h := &host{New(rnd.Uint64()), testStart}
		for i := range events {
			h.Observe(&events[i], h.now)
		}

		if known, _ := h.Changes(h.now, onlyChanges); len(known) != 1 {
			t.Errorf("Changes returns the known sources %v, want only 192.0.2.0", known)
		}
		h.wantReasons(t, "192.0.2.0", "mail accepted on 14 days")
	}
}

// TestCompromisedAccountMakesNoSourceKnown checks that an account used from more than ten sources in one day makes none
// of them known, not even the first ten.
func TestCompromisedAccountMakesNoSourceKnown(t *testing.T) {
	const stolenAccount, legitimateAccount = 1<<40 + 5, 1<<40 + 6 // hashes of login names
	h := newHost()
	from := func(i int) string { return fmt.Sprintf("203.0.113.%d", i) }
	countKnown := func(n int) (count int) {
		for i := range n {
			if h.describe(from(i)) != "" {
				count++
			}
		}
		return count
	}

	for i := range 30 {
		h.login(stolenAccount, from(i))
		h.login(legitimateAccount, "192.0.2.6")

		got := countKnown(i + 1)
		if i < maxLoginSources && got != i+1 {
			t.Errorf("after logins from %d sources, %d are known, want all", i+1, got)
		}
		if i >= 2*maxLoginSources && got > 0 { // hashes collide, so the limit is not exact
			t.Errorf("after logins from %d sources, %d are known, want none", i+1, got)
		}
	}

	// The result must survive a restart and midnight.
	for range 3 {
		restored := h.saveAndRestore(t, seed)
		h = &host{restored, h.now.AddDate(0, 0, 1)}
		if got := countKnown(30); got > 0 {
			t.Errorf("after a restart, %d sources of the attacker are known, want none", got)
		}
		h.wantReasons(t, "192.0.2.6", "local users log in from it")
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

	// An ordinary save writes only some of the changed shards.
	h.markAllDirty()
	h.saveAll = false
	h.Save(put, h.now)
	if len(file) > maxShardsPerSave {
		t.Errorf("one Save wrote %d shards, want at most %d", len(file), maxShardsPerSave)
	}

	// A forced save writes the rest.
	h.ForceSave()
	h.Save(put, h.now)

	next := New(seed)
	found, err := next.Restore(func(name string) []byte { return file[name] }, h.now)
	if err != nil || !found {
		t.Errorf("Restore = %t, %v; want true, nil", found, err)
	}
	return next
}

// TestSaveAndRestore checks that saved sources are restored, even with a different seed.
func TestSaveAndRestore(t *testing.T) {
	h := newHost()
	for i := range 5000 {
		a := fmt.Sprintf("10.0.%d.%d", i/250, i%250)
		h.now = testStart
		if i%2 == 0 {
			h.observe(maillog.Delivered, a)
		} else {
			h.observe(maillog.OutboundDelivery, a)
		}
		h.now = testStart.AddDate(0, 0, 1)
		h.observe(maillog.Delivered, a)
	}
	h.MergeFromPeer([]netip.Addr{netip.MustParseAddr("2001:db8:9::")}, h.now)

	want, _ := h.Changes(h.now, allKnown)
	for _, seed := range []uint64{1, 2} {
		got, _ := h.saveAndRestore(t, seed).Changes(h.now, allKnown)
		sortAddrs(got)
		if !slices.Equal(got, sortAddrs(want)) {
			t.Errorf("restored with seed %d: %d sources are known, want the same %d as before",
				seed, len(got), len(want))
		}
	}
}

// Save must delete a corrupt shard, or every start would report it.
func TestCorruptShardIsReportedAndDeleted(t *testing.T) {
	key := shardStateKey(7)
	for name, shard := range map[string][]byte{
		"empty":           {},
		"unknown version": {9},
		"truncated":       {storeVersion, 1},
	} {
		file := map[string][]byte{key: shard}
		sources := New(seed)

		_, err := sources.Restore(func(name string) []byte { return file[name] }, testStart)
		if err == nil {
			t.Errorf("%s: Restore succeeded, want an error", name)
		}

		sources.Save(func(name string, val []byte) { file[name] = val }, testStart)
		if got := file[key]; got != nil {
			t.Errorf("%s: after Save, the shard is %x, want it deleted", name, got)
		}
	}
}

func TestRestoreOfEmptyStateFindsNothing(t *testing.T) {
	found, err := New(seed).Restore(func(string) []byte { return nil }, testStart)
	if found || err != nil {
		t.Errorf("Restore of an empty state = %t, %v; want false, nil", found, err)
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
	rnd := rand.New(rand.NewPCG(seeds.ForTest(t), 0))
	kernel := map[netip.Addr]bool{}
	for round := range 300 {
		// Random events come from a thousand sources.
		for range 200 {
			a := fmt.Sprintf("10.0.%d.%d", rnd.IntN(4), rnd.IntN(250))
			switch rnd.IntN(8) {
			case 0:
				h.observe(maillog.OutboundDelivery, a)
			case 1:
				account := rnd.Uint64N(30) << 32
				h.login(account, a)
			case 2:
				h.MergeFromPeer([]netip.Addr{netip.MustParseAddr(a)}, h.now)
			default:
				h.observe(maillog.Delivered, a)
			}
		}

		// Hours pass, and sometimes weeks.
		h.now = h.now.Add(time.Duration(rnd.IntN(20)) * time.Hour)
		if rnd.IntN(20) == 0 {
			h.now = h.now.AddDate(0, 0, rnd.IntN(40))
		}
		if rnd.IntN(20) == 0 {
			h.ClearPeerReports()
		}

		// Apply the changes to a simulated BPF map.
		h.Save(func(string, []byte) {}, h.now)
		known, removed := h.Changes(h.now, onlyChanges)
		for _, a := range removed {
			delete(kernel, a)
		}
		for _, a := range known {
			kernel[a] = true
		}

		want := 0
		for i := range 4 * 250 {
			a := addr(fmt.Sprintf("10.0.%d.%d", i/250, i%250))
			isKnown := h.Lookup(a, h.now).Known()
			if kernel[a] != isKnown {
				t.Fatalf("round %d: %s is in the BPF map: %t, want %t", round, a, kernel[a], isKnown)
			}
			if isKnown {
				want++
			}
		}

		delete(kernel, addr(regularSender))
		if len(kernel) != want {
			t.Fatalf("round %d: the BPF map has %d sources, want %d", round, len(kernel), want)
		}
		if got := h.ReportedCount(); got < want || got > want+1 { // regularSender may still be known
			t.Fatalf("round %d: ReportedCount() = %d, want %d or one more", round, got, want)
		}
	}
}

// TestEvictionKeepsRegularSenders checks that frequent senders stay in a full table, whatever unknown clients and peers
// add to it.
func TestEvictionKeepsRegularSenders(t *testing.T) {
	h := newHost()
	h.shardCapacity = 64
	const capacity, regulars = 64 * numShards, 20_000
	const regularNet, oneMessageNet, peerNet, outboundNet = 10, 11, 12, 13 // each group has its own /8

	// The regular senders fit into the table.
	for day := range 3 {
		h.setDay(day)
		for i := range regulars {
			h.Observe(&maillog.Event{Kind: maillog.Delivered, Source: addrIn(regularNet, i), Time: h.now}, h.now)
		}
	}

	all, _ := h.Changes(h.now, onlyChanges)
	if len(all) != regulars+1 { // including regularSender
		t.Errorf("%d sources are known, want %d", len(all), regulars+1)
	}
	if got := h.EvictedToday(); got > 0 {
		t.Errorf("before the table is full, EvictedToday() = %d, want 0", got)
	}

	// Sources with one message and the reports of peers displace no known sender.
	for i := range capacity {
		h.Observe(&maillog.Event{Kind: maillog.Delivered, Source: addrIn(oneMessageNet, i), Time: h.now}, h.now)
		h.MergeFromPeer([]netip.Addr{addrIn(peerNet, i)}, h.now)
	}
	if _, removed := h.Changes(h.now, onlyChanges); len(removed) > 0 {
		t.Errorf("Changes removes %d sources, want none", len(removed))
	}
	if got := h.EvictedToday(); got > 0 {
		t.Errorf("after a flood of unknown clients, EvictedToday() = %d, want 0", got)
	}
	if n := h.size(); n > capacity {
		t.Errorf("%d sources are tracked, want at most %d", n, capacity)
	}

	// Destinations of outbound mail are known, but displace only each other.
	h.setDay(3)
	for i := range capacity {
		h.Observe(&maillog.Event{Kind: maillog.OutboundDelivery, Source: addrIn(outboundNet, i), Time: h.now}, h.now)
	}
	_, _ = h.Changes(h.now, onlyChanges)
	if h.EvictedToday() == 0 {
		t.Error("after a flood of known sources, EvictedToday() = 0, want more")
	}
	if got := h.ReportedCount(); got > capacity {
		t.Errorf("ReportedCount() = %d, want at most %d", got, capacity)
	}

	for i := range regulars {
		if !h.Lookup(addrIn(regularNet, i), h.now).Known() {
			t.Fatalf("%s is unknown, want it known for its mail on three days", addrIn(regularNet, i))
		}
	}
}

// size returns the number of tracked sources, whether or not they are known.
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
		want := Reasons{Peers: day < peerReportDays}
		if got := h.Lookup(a, h.now); got != want {
			t.Errorf("day %d: Lookup(%s) = %#v, want %#v", day, a, got, want)
		}
	}

	// Only the sender of newHost is offered to the peers.
	h.MergeFromPeer([]netip.Addr{a}, h.now)
	var offered []netip.Addr
	for shard := range numShards {
		list, _ := h.LocallyKnownInShard(shard, h.now)
		offered = append(offered, list...)
	}
	if _, next := h.LocallyKnownInShard(numShards-1, h.now); next != 0 {
		t.Errorf("the shard after the last one is %d, want 0", next)
	}
	if want := []netip.Addr{addr(regularSender)}; !slices.Equal(offered, want) {
		t.Errorf("the locally known sources are %v, want %v", offered, want)
	}

	h.ClearPeerReports()
	h.wantReasons(t, "192.0.2.9", "")
}

// TestRecoversFromClockJump checks that a clock that is temporarily years ahead neither keeps a source known forever
// nor prevents it from becoming known.
func TestRecoversFromClockJump(t *testing.T) {
	h := newHost()
	h.now = testStart.AddDate(9, 0, 0)
	h.observe(maillog.Delivered, "192.0.2.1")
	h.observe(maillog.OutboundDelivery, "192.0.2.1")

	h.setDay(1)
	h.wantReasons(t, "192.0.2.1", "")

	for day := range 3 {
		h.setDay(day)
		h.observe(maillog.Delivered, "192.0.2.1")
		h.observe(maillog.OutboundDelivery, "192.0.2.1")
	}
	h.wantReasons(t, "192.0.2.1", "mail accepted on 3 days, receives mail from local users")
}

// TestFloodOfMessagesDoesNotEvictKnownSenders accepts mail from each of many /64s in one network.
func TestFloodOfMessagesDoesNotEvictKnownSenders(t *testing.T) {
	h := newHost()
	h.shardCapacity = 64
	h.login(1, "192.0.2.1")
	h.login(2, "2001:db8:ffff::1")

	const network = 0x20010db8 << 32 // 2001:db8::/32, as the upper half of an address
	for subnet := range uint64(100 * numShards) {
		h.Observe(&maillog.Event{Kind: maillog.Delivered, Source: netkey.Addr(network | subnet)}, h.now)
	}

	for _, source := range []string{"192.0.2.1", "2001:db8:ffff::1"} {
		if h.describe(source) == "" {
			t.Errorf("after the flood, %s is unknown, want it known for its login", source)
		}
	}
}
