// Package known remembers who is known to this mail host. In a flood, strangers wait, and known sources do not.
//
// A source is an IPv4 address or an IPv6 /64, as for the kernel. It is known for four weeks if
//
//   - mail of it was accepted on two different days. Until the host has seen a week of mail, one day is enough,
//   - one of our own users wrote to it. It may call back to verify the sender,
//   - somebody logged in from it. A login that was used from more than ten sources on a day does not count, because its
//     password may be stolen,
//   - another member of the cluster knows it (see Heard). This holds for a week.
//
// Whoever is allowed or never blocked does not wait either. The kernel has these in a list of its own, so they are not here.
//
// To be known does not protect against a block.
package known

import (
	"fmt"
	"math/bits"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

const (
	span        = 28 // days that are remembered
	enoughDays  = 2  // with accepted mail
	newHostDays = 7  // days after its first mail until which a host has seen too little to ask for enoughDays
	heardSpan   = 7  // days after which it is forgotten what another member said; it says so again each hour while it runs

	maxFrom   = 10      // sources that may use a login on one day
	maxLogins = 1 << 18 // logins whose sources are counted; then the count begins anew
)

// Sources is what is known of all sources. It is safe for concurrent use.
type Sources struct {
	mu     sync.Mutex
	seed   uint64
	room   int // sources in a shard
	today  uint16
	host   record // on which days mail of anybody was accepted
	shards [shards]shard
	logins [2]map[uint32]sketch.Hashes64 // from where each login came; the second is that of yesterday, see turn
	next   int                           // the shard that Save looks at first
	hurry  bool                          // Save must save all
	told   int                           // sources that Changes has returned as known
	left   int                           // known sources for which there was no room today
}

// New returns Sources that know nobody. The seed must stay the same as long as Restore gets what Save returned. It is secret, else
// an attacker could choose addresses that push out others.
func New(seed uint64) *Sources { return &Sources{seed: seed, room: Max / shards} }

// A record is what is known of one source. Days are counted since 1970, and 0 is never.
type record struct {
	mail  uint32 // bit n: mail was accepted n days before day; and the flag told
	who   uint32 // whose login it was, see loginKey
	day   uint16
	wrote uint16 // the last day on which one of our users wrote to it
	login uint16 // the last day on which somebody logged in
	heard uint16 // the last day on which another member said that it knows the source
}

const (
	allDays = 1<<span - 1
	told    = 1 << 31 // the kernel knows that the source is known
)

// accepted notes that mail was accepted on a day.
func (r *record) accepted(day uint16) {
	if day > r.day {
		r.mail = r.mail&told | r.since(day)
		r.day = day
	}
	if ago := r.day - day; ago < span {
		r.mail |= 1 << ago
	}
}

// forgetAfter forgets days that a wrong clock wrote.
func (r *record) forgetAfter(day uint16) {
	if r.day > day {
		r.mail, r.day = r.mail&told, 0
	}
	for _, x := range [...]*uint16{&r.wrote, &r.login, &r.heard} {
		if *x > day {
			*x = 0
		}
	}
}

// since returns the days with mail as they are counted from a later day.
func (r *record) since(day uint16) uint32 {
	if day <= r.day {
		return r.mail & allDays
	}
	return r.mail << (day - r.day) & allDays // the flag leaves at the top
}

// within says whether a day lies in the last n days. One far ahead was written by a wrong clock.
func within(day, today, n uint16) bool { return day != 0 && day <= today+1 && today < day+n }

// Why says why a source is known. The zero value means that it is not.
type Why struct {
	Days    int  // of the last four weeks on which mail of it was accepted; 0 if they are too few
	Wrote   bool // one of our users wrote to it
	Login   bool // somebody logged in from it
	Members bool // other members of the cluster know it
}

// Known says whether the source is known to anybody.
func (w Why) Known() bool { return w != Why{} }

// Here says whether this host itself knows the source.
func (w Why) Here() bool { return w.Days > 0 || w.Wrote || w.Login }

// why says why the source of r is known.
func (s *Sources) why(r *record) (w Why) {
	if r.day <= s.today+1 {
		if w.Days = bits.OnesCount32(r.since(s.today)); w.Days < s.enough() {
			w.Days = 0
		}
	}
	w.Wrote = within(r.wrote, s.today, span)
	w.Login = within(r.login, s.today, span) && !s.shared(r.who)
	w.Members = within(r.heard, s.today, heardSpan)
	return w
}

// String says it in words; it is empty if the source is not known.
func (w Why) String() string {
	var list []string
	if w.Days == 1 {
		list = append(list, "mail accepted on one day")
	} else if w.Days > 1 {
		list = append(list, fmt.Sprintf("mail accepted on %d days", w.Days))
	}
	for _, x := range []struct {
		is    bool
		words string
	}{{w.Wrote, "our users write to it"}, {w.Login, "users log in from it"}, {w.Members, "known to other hosts of the cluster"}} {
		if x.is {
			list = append(list, x.words)
		}
	}
	return strings.Join(list, ", ")
}

// enough returns on how many days mail of a source must have been accepted.
func (s *Sources) enough() int {
	if bits.Len32(s.host.since(s.today)) <= newHostDays {
		return 1
	}
	return enoughDays
}

// Of says why a source is known at now. Nobody is known to a nil Sources.
func (s *Sources) Of(a netip.Addr, now time.Time) Why {
	if s == nil {
		return Why{}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.turn(now)
	k := keyOf(a)
	r, ok := s.shard(s.hash(k)).of[k]
	if !ok {
		return Why{}
	}
	return s.why(&r)
}

// EarlierDays returns on how many of the last days before today mail of a source was accepted.
func (s *Sources) EarlierDays(a netip.Addr, now time.Time) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.turn(now)
	k := keyOf(a)
	r, ok := s.shard(s.hash(k)).of[k]
	if !ok || r.day > s.today {
		return 0
	}
	return bits.OnesCount32(r.since(s.today) &^ 1)
}

// Note takes in an event that was read at now. Of the events Written, only those count that are about mail of our own users, so the
// caller leaves out the others. To save time, it may also leave out what Note has heard of the same source on the same day.
func (s *Sources) Note(e *maillog.Event, now time.Time) {
	switch {
	case e.Kind == maillog.AuthSuccess, e.Kind == maillog.Written, (e.Kind == maillog.Delivered || e.Undone) && !e.Submission:
	default:
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.turn(now)
	day := s.today
	if !e.Time.IsZero() {
		day = min(day, dayOf(e.Time))
	}
	k := keyOf(e.Source)
	if k == hostKey || e.Source.IsLoopback() || day+span <= s.today {
		return
	}
	if e.Undone {
		s.takeBack(k, day)
	} else {
		s.note(k, e, day)
	}
}

// note notes that something speaks for a source.
func (s *Sources) note(k uint64, e *maillog.Event, day uint16) {
	h := s.hash(k)
	x := s.shard(h)
	r := x.of[k]
	was := r
	r.forgetAfter(s.today + 1)
	switch e.Kind {
	case maillog.AuthSuccess:
		if who := loginKey(e.User, day); s.uses(who, h) && (day > r.login || day == r.login && s.shared(r.who)) {
			r.login, r.who = day, who
		}
	case maillog.Written:
		r.wrote = max(r.wrote, day)
	default:
		r.accepted(day)
		s.hostAccepted(day)
	}
	if r != was {
		s.put(x, k, r)
	}
}

// hostAccepted notes that the host accepted mail on a day.
func (s *Sources) hostAccepted(day uint16) {
	was := s.host
	s.host.forgetAfter(s.today + 1)
	if s.host.accepted(day); s.host != was {
		s.shards[0].unsaved = true // it has this record too
	}
}

// takeBack forgets that mail of a source was accepted on a day, because a message of that day was refused later. If others were not,
// the next one counts again.
func (s *Sources) takeBack(k uint64, day uint16) {
	x := s.shard(s.hash(k))
	if r, ok := x.of[k]; ok && day <= r.day && r.day-day < span && r.mail>>(r.day-day)&1 == 1 {
		r.mail &^= 1 << (r.day - day)
		s.put(x, k, r)
	}
}

// loginKey is a login on a day.
func loginKey(user uint64, day uint16) uint32 {
	return uint32(user>>32) ^ uint32(user) ^ uint32(day)*0x9e3779b1
}

// uses notes that a login came from a source, which is a hash, and says whether it may make the source known.
func (s *Sources) uses(who uint32, source uint64) bool {
	was := s.logins[0][who]
	from := was
	if from.Add(source); from != was {
		if s.logins[0] == nil || len(s.logins[0]) >= maxLogins {
			s.logins[0] = map[uint32]sketch.Hashes64{}
		}
		if s.logins[0][who] = from; from.Len() == maxFrom+1 {
			s.changed() // the first ten are not known any more, unless others log in there
		}
	}
	return from.Len() <= maxFrom
}

// shared says whether a login was used from too many sources.
func (s *Sources) shared(who uint32) bool {
	return s.logins[0][who].Len() > maxFrom || s.logins[1][who].Len() > maxFrom
}

// Heard takes in who is known to another member of the cluster. It gets only room that nobody else needs.
func (s *Sources) Heard(list []netip.Addr, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.turn(now)
	for _, a := range list {
		k := keyOf(a)
		x := s.shard(s.hash(k))
		r, ok := x.of[k]
		if k != hostKey && r.heard != s.today && (ok || len(x.of) < s.room/8*7) {
			r.heard = s.today
			s.put(x, k, r)
		}
	}
}

// ForgetHeard forgets what other members said. Those who can be trusted say it again.
func (s *Sources) ForgetHeard() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range s.shards {
		for k, r := range s.shards[i].of {
			if r.heard != 0 {
				r.heard = 0
				s.put(&s.shards[i], k, r)
			}
		}
	}
}

// Assume takes in a source of which only the last message is known, and how many there were. An agent of an earlier release stored no
// more. Two messages are taken for two days.
func (s *Sources) Assume(a netip.Addr, last time.Time, messages uint32, now time.Time) {
	e := maillog.Event{Kind: maillog.Delivered, Source: a, Time: last}
	s.Note(&e, now)
	if messages >= enoughDays {
		e.Time = last.AddDate(0, 0, -1)
		s.Note(&e, now)
	}
}

// Told returns how many sources are known, as far as Changes has told.
func (s *Sources) Told() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.told
}

// Left returns for how many known sources there was no room today.
func (s *Sources) Left() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.left
}

// turn begins a new day. Somebody may still have the time of a moment before midnight.
func (s *Sources) turn(now time.Time) {
	if today := dayOf(now); today > s.today || today+1 < s.today {
		s.today, s.left = today, 0
		s.logins[0], s.logins[1] = nil, s.logins[0]
		s.changed()
	}
}

func dayOf(t time.Time) uint16 { return uint16(min(max(t.Unix()/86400, 1), 1<<16-2*span)) }
