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

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/scripts/seeds"
)

var begin = time.Date(2026, 11, 2, 9, 0, 0, 0, time.UTC)

// host is a mail host whose clock the test sets.
type host struct {
	*Sources
	now time.Time
}

// newHost returns a host that has had mail for a month.
func newHost() *host {
	h := &host{New(1), begin.AddDate(0, -1, 0)}
	for range 30 {
		h.see(maillog.Delivered, "198.51.100.1")
		h.now = h.now.AddDate(0, 0, 1)
	}
	h.now = begin
	return h
}

func (h *host) see(k maillog.Kind, source string) {
	h.Note(&maillog.Event{Kind: k, Source: netip.MustParseAddr(source), Time: h.now}, h.now)
}

func (h *host) login(user uint64, source string) {
	h.Note(&maillog.Event{Kind: maillog.AuthSuccess, Source: netip.MustParseAddr(source), Time: h.now, User: user}, h.now)
}

func (h *host) day(n int) { h.now = begin.AddDate(0, 0, n) }

func (h *host) why(source string) string { return h.Of(netip.MustParseAddr(source), h.now).String() }

// TestFourWeeks follows some sources through four weeks and a half.
func TestFourWeeks(t *testing.T) {
	h := newHost()
	seen := map[string]map[string][2]int{} // source -> reason -> first and last day
	for day := range 60 {
		h.day(day)
		switch {
		case day == 0:
			h.see(maillog.Delivered, "192.0.2.1") // once
			h.see(maillog.Delivered, "192.0.2.1")
			h.see(maillog.Written, "192.0.2.3")
			h.login(7, "192.0.2.4")
			h.see(maillog.UnknownRecipient, "192.0.2.5")
			h.see(maillog.Greylisted, "192.0.2.5")
			h.see(maillog.Delivered, "127.0.0.1")
		case day == 20:
			h.see(maillog.Delivered, "192.0.2.6")
		}
		if day == 0 || day == 20 {
			h.see(maillog.Delivered, "2001:db8:2::1") // each time from another address of its network
			h.see(maillog.Delivered, fmt.Sprintf("2001:db8:2::%d", day+2))
		}
		if day%7 == 1 && day < 30 {
			h.see(maillog.Delivered, "192.0.2.7") // a weekly newsletter
		}
		for _, a := range []string{"192.0.2.1", "2001:db8:2::ffff", "192.0.2.3", "192.0.2.4", "192.0.2.5", "192.0.2.6", "192.0.2.7", "127.0.0.1"} {
			if why := h.why(a); why != "" {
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
		"192.0.2.3":        {"our users write to it": {0, 27}},
		"192.0.2.4":        {"users log in from it": {0, 27}},
		"192.0.2.7":        {"mail accepted on 2 days": {8, 49}, "mail accepted on 3 days": {15, 42}, "mail accepted on 4 days": {22, 35}},
	}
	if !maps.EqualFunc(seen, want, maps.Equal) {
		t.Errorf("%v\nwant %v", seen, want)
	}
}

// TestNewHost: in its first week a host knows whose mail it accepted once. A message that was refused in the end does not count.
func TestNewHost(t *testing.T) {
	h := &host{New(1), begin}
	h.see(maillog.Delivered, "192.0.2.1")
	h.see(maillog.Delivered, "192.0.2.2")
	h.Note(&maillog.Event{Kind: maillog.SpamReject, Undone: true, Source: netip.MustParseAddr("192.0.2.2"), Time: h.now}, h.now)
	for day := range 10 {
		h.day(day)
		want := ""
		if day < newHostDays {
			want = "mail accepted on one day"
		}
		if a, b := h.why("192.0.2.1"), h.why("192.0.2.2"); a != want || b != "" {
			t.Errorf("day %d: %q, %q", day, a, b)
		}
	}
}

// TestOldLogs: a new host that reads the logs of two weeks knows at once who wrote on two days, in whatever order it reads them.
func TestOldLogs(t *testing.T) {
	var events []maillog.Event
	for day := range 14 {
		for i := range 20 {
			if i == 0 || i == day {
				events = append(events, maillog.Event{Kind: maillog.Delivered, Source: netip.AddrFrom4([4]byte{192, 0, 2, byte(i)}), Time: begin.AddDate(0, 0, day-14)})
			}
		}
	}
	r := rand.New(rand.NewPCG(seeds.Of(t), 0))
	for range 20 {
		r.Shuffle(len(events), func(i, j int) { events[i], events[j] = events[j], events[i] })
		h := &host{New(r.Uint64()), begin}
		for i := range events {
			h.Note(&events[i], h.now)
		}
		if known, _ := h.Changes(h.now, false); len(known) != 1 || h.why("192.0.2.0") != "mail accepted on 14 days" {
			t.Errorf("%v, %q", known, h.why("192.0.2.0"))
		}
	}
}

// TestStolenPassword: a login that is used from more than ten sources on a day makes none of them known, not even those that were
// first. The next day is another one.
func TestStolenPassword(t *testing.T) {
	h := newHost()
	from := func(i int) string { return fmt.Sprintf("203.0.113.%d", i) }
	known := func(n int) (k int) {
		for i := range n {
			if h.why(from(i)) != "" {
				k++
			}
		}
		return k
	}
	for i := range 30 {
		h.login(1<<40+5, from(i))
		h.login(1<<40+6, "192.0.2.6") // an honest colleague
		if k := known(i + 1); i < maxFrom && k != i+1 || i >= 2*maxFrom && k > 0 {
			t.Errorf("after %d sources %d are known", i+1, k)
		}
	}
	for range 3 { // also after it was stored, and after midnight
		h = &host{h.stored(t, 1), h.now.AddDate(0, 0, 1)}
		if known(30) > 0 || h.why("192.0.2.6") == "" {
			t.Errorf("%d are known, and the colleague: %q", known(30), h.why("192.0.2.6"))
		}
	}
}

// stored returns what another agent makes of the stored records.
func (h *host) stored(t *testing.T, seed uint64) *Sources {
	t.Helper()
	file := map[string][]byte{}
	put := func(name string, val []byte) {
		if file[name] = val; val == nil {
			delete(file, name)
		}
	}
	h.changed()
	h.hurry = false
	h.Save(put, h.now)
	if len(file) > savedAtOnce {
		t.Errorf("%d records at once", len(file))
	}
	h.Hurry()
	h.Save(put, h.now)
	next := New(seed)
	found, err := next.Restore(func(name string) []byte { return file[name] }, h.now)
	if err != nil || !found {
		t.Errorf("restore: %v, %v", found, err)
	}
	return next
}

// TestStore: what is stored comes back, also with another seed. Damaged records are refused, and the rest is taken in.
func TestStore(t *testing.T) {
	h := newHost()
	for i := range 5000 {
		a := fmt.Sprintf("10.0.%d.%d", i/250, i%250)
		h.now = begin
		h.see([]maillog.Kind{maillog.Delivered, maillog.Written}[i%2], a)
		h.now = begin.AddDate(0, 0, 1)
		h.see(maillog.Delivered, a)
	}
	h.Heard([]netip.Addr{netip.MustParseAddr("2001:db8:9::")}, h.now)
	want, _ := h.Changes(h.now, true)
	for _, seed := range []uint64{1, 2} {
		got, _ := h.stored(t, seed).Changes(h.now, true)
		if sortAddrs(got); !slices.Equal(got, sortAddrs(want)) {
			t.Errorf("seed %d: %d known, want %d", seed, len(got), len(want))
		}
	}
	n := 0
	_, err := New(1).Restore(func(string) []byte { n++; return [][]byte{{}, {9}, {storeVersion, 1}, nil}[n%4] }, h.now)
	if err == nil {
		t.Error("damaged records are taken")
	}
	file := map[string][]byte{storeName(7): {9}}
	next := New(1)
	_, _ = next.Restore(func(name string) []byte { return file[name] }, h.now)
	next.Save(func(name string, val []byte) { file[name] = val }, h.now)
	if file[storeName(7)] != nil {
		t.Error("a damaged record stays, and each start tells of it")
	}
	if found, err := New(1).Restore(func(string) []byte { return nil }, h.now); found || err != nil {
		t.Errorf("nothing was stored: %v, %v", found, err)
	}
}

func sortAddrs(list []netip.Addr) []netip.Addr {
	slices.SortFunc(list, netip.Addr.Compare)
	return list
}

// TestChanges: whoever follows the changes has the same list as one who asks for all.
func TestChanges(t *testing.T) {
	h := newHost()
	r := rand.New(rand.NewPCG(seeds.Of(t), 0))
	kernel := map[netip.Addr]bool{}
	for round := range 300 {
		for range 200 {
			a := fmt.Sprintf("10.0.%d.%d", r.IntN(4), r.IntN(250))
			switch r.IntN(8) {
			case 0:
				h.see(maillog.Written, a)
			case 1:
				h.login(r.Uint64N(30)<<32, a)
			case 2:
				h.Heard([]netip.Addr{netip.MustParseAddr(a)}, h.now)
			default:
				h.see(maillog.Delivered, a)
			}
		}
		h.now = h.now.Add(time.Duration(r.IntN(20)) * time.Hour)
		if r.IntN(20) == 0 {
			h.now = h.now.AddDate(0, 0, r.IntN(40))
		}
		if r.IntN(20) == 0 {
			h.ForgetHeard()
		}
		h.Save(func(string, []byte) {}, h.now)
		known, gone := h.Changes(h.now, false)
		for _, a := range gone {
			delete(kernel, a)
		}
		for _, a := range known {
			kernel[a] = true
		}
		want := 0
		for k := range 4 * 250 {
			a := netip.MustParseAddr(fmt.Sprintf("10.0.%d.%d", k/250, k%250))
			if is := h.Of(a, h.now).Known(); is != kernel[a] {
				t.Fatalf("round %d: %s is known: %v, and the kernel has: %v", round, a, is, kernel[a])
			} else if is {
				want++
			}
		}
		if delete(kernel, netip.MustParseAddr("198.51.100.1")); len(kernel) != want || h.Told() < want || h.Told() > want+1 {
			t.Fatalf("round %d: %d in the kernel, told %d, want %d", round, len(kernel), h.Told(), want)
		}
	}
}

// TestFull: when there is no room, those stay who write often, whatever strangers and other members do.
func TestFull(t *testing.T) {
	h := newHost()
	source := func(net, i int) netip.Addr {
		return netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, uint32(net<<24+i))))
	}
	h.room = 64
	const most, regulars = 64 * shards, 20_000
	for day := range 3 {
		h.day(day)
		for i := range regulars {
			h.Note(&maillog.Event{Kind: maillog.Delivered, Source: source(10, i), Time: h.now}, h.now)
		}
	}
	all, _ := h.Changes(h.now, false)
	if len(all) != regulars+1 || h.Left() > 0 {
		t.Errorf("%d are known, %d were left out", len(all), h.Left())
	}
	for i := range most {
		h.Note(&maillog.Event{Kind: maillog.Delivered, Source: source(11, i), Time: h.now}, h.now)
		h.Heard([]netip.Addr{source(12, i)}, h.now)
	}
	if known, gone := h.Changes(h.now, false); len(gone) > 0 || h.Left() > 0 {
		t.Errorf("%d come, %d go, %d were left out", len(known), len(gone), h.Left())
	}
	if n := h.size(); n > most {
		t.Errorf("%d sources are remembered", n)
	}
	h.day(3)
	for i := range most {
		h.Note(&maillog.Event{Kind: maillog.Written, Source: source(13, i), Time: h.now}, h.now)
	}
	_, _ = h.Changes(h.now, false)
	if h.Left() == 0 || h.Told() > most {
		t.Errorf("%d known, %d were left out", h.Told(), h.Left())
	}
	for i := range regulars {
		if !h.Of(source(10, i), h.now).Known() {
			t.Fatal("who wrote on three days was forgotten for one who was written to")
		}
	}
}

func (s *Sources) size() (n int) {
	for i := range s.shards {
		n += len(s.shards[i].of)
	}
	return n
}

// TestHeard: a member's word holds for a week, and until somebody forgets it. It is not passed on.
func TestHeard(t *testing.T) {
	h := newHost()
	a := netip.MustParseAddr("192.0.2.9")
	for day := range 10 {
		h.day(day)
		if day == 0 {
			h.Heard([]netip.Addr{a}, h.now)
		}
		if w := h.Of(a, h.now); w.Known() != (day < heardSpan) || w.Here() {
			t.Errorf("day %d: %+v", day, w)
		}
	}
	h.Heard([]netip.Addr{a}, h.now)
	var told []netip.Addr
	for n := 0; ; {
		var list []netip.Addr
		if list, n = h.Part(n, h.now); true {
			told = append(told, list...)
		}
		if n == 0 {
			break
		}
	}
	if len(told) != 1 || told[0] != netip.MustParseAddr("198.51.100.1") {
		t.Errorf("told: %v", told)
	}
	if h.ForgetHeard(); h.why("192.0.2.9") != "" {
		t.Error("it was not forgotten")
	}
}

// TestWrongClock: a clock that is years ahead for a while leaves nobody known for ever, and hides nobody.
func TestWrongClock(t *testing.T) {
	h := newHost()
	h.now = begin.AddDate(9, 0, 0)
	h.see(maillog.Delivered, "192.0.2.1")
	h.see(maillog.Written, "192.0.2.1")
	h.day(1)
	if why := h.why("192.0.2.1"); why != "" {
		t.Errorf("%q", why)
	}
	for day := range 3 {
		h.day(day)
		h.see(maillog.Delivered, "192.0.2.1")
		h.see(maillog.Written, "192.0.2.1")
	}
	if why := h.why("192.0.2.1"); why != "mail accepted on 3 days, our users write to it" {
		t.Errorf("%q", why)
	}
}

// BenchmarkNote is what an accepted message costs, with half a million senders.
func BenchmarkNote(b *testing.B) {
	h := newHost()
	list := make([]maillog.Event, 500_000)
	for i := range list {
		list[i] = maillog.Event{Kind: maillog.Delivered, Source: netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, uint32(10<<24+i)))), Time: h.now}
		h.Note(&list[i], h.now)
	}
	b.ResetTimer()
	for i := range b.N {
		h.Note(&list[i*7919%len(list)], h.now)
	}
}
