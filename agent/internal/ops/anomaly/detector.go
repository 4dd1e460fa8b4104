// Package anomaly finds accounts that somebody else uses, by the mail that they send. It compares each account with its own past: how
// many recipients it has in an hour, how many of them are strangers here, how many fail, from which networks it logs in, and when.
//
//	b := anomaly.New(anomaly.Options{Seed: seed, Keep: 30 * 24 * time.Hour})
//	b.Login(name, client, at)                       // for each login
//	if alarm, ok := b.Sent(&outgoing); ok { ... }   // for what became of each recipient of a message of our own
//	b.Tick(now)                                     // every minute
//
// An account is a login, a machine that sends without one, such as a web server, or the user of a program on this host. The file signs.go
// has the model.
//
// What is known of an account ends after Keep. Nothing that it does becomes its habit before the next day, and nothing that it does
// during an alarm.
package anomaly

import (
	"crypto/sha256"
	"encoding/binary"
	"math"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

const day = 24 * 3600 // seconds

// Options configure a Detector.
type Options struct {
	Seed uint64        // of the hashes; it must stay the same as long as Restore gets what Save returned
	Keep time.Duration // after which data of accounts is forgotten
}

// Detector is what is known of all accounts. It is safe for concurrent use.
type Detector struct {
	seed uint64
	span uint32 // seconds in a period

	mu       sync.Mutex
	people   people
	site     site
	written  written
	refusals refusals
	late     recent // recipients whose message was deferred
	failures recent // recipients that failed, with the account
	suspects map[uint64]*suspect
	hurry    bool // Save must save all
}

// New returns a Detector that knows nobody.
func New(o Options) *Detector {
	keep := max(o.Keep, periods*time.Hour)
	return &Detector{
		seed: o.Seed, span: uint32(keep / time.Second / periods), people: people{room: Max / shards},
		site: newSite(), suspects: map[uint64]*suspect{},
	}
}

// key returns the hash of an account.
func (b *Detector) key(kind maillog.WriterKind, name string) uint64 {
	h := sha256.New()
	_, _ = h.Write(binary.LittleEndian.AppendUint64([]byte{byte(kind)}, b.seed))
	_, _ = h.Write([]byte(strings.ToLower(name)))
	return binary.LittleEndian.Uint64(h.Sum(nil))
}

// Login notes that somebody has logged in.
func (b *Detector) Login(name string, client netip.Addr, at time.Time) {
	if name == "" || !client.IsValid() || at.Unix() <= 0 {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	now := uint32(at.Unix())
	a := b.people.get(b.key(maillog.ByLogin, name), now)
	b.turn(a, now)
	a.seen = max(a.seen, now)
	b.visit(a, client, now)
}

// Sent notes what became of a recipient. It returns an alarm if this record shows that somebody else uses the account.
func (b *Detector) Sent(o *maillog.Outgoing) (alarm Alarm, ok bool) {
	name := nameOf(o)
	if name == "" || o.Time.Unix() <= 0 {
		return alarm, false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	now := uint32(o.Time.Unix())
	b.written.turn(now, b.span)
	first, key := b.first(o), b.key(o.Writer, name)
	if !first && o.Result == maillog.Deferred {
		b.waits(key, o)
		return alarm, false
	}
	a := b.people.get(key, now)
	b.turn(a, now)
	a.seen = max(a.seen, now)
	if a.sender == nil {
		b.begin(a, now)
	}
	if o.Writer == maillog.ByLogin && o.Client.IsValid() {
		b.visit(a, o.Client, now)
	}
	firstTool := o.Tool != 0 && now-a.born > day && a.tools.none(uint16(now/day))
	own := a.tools.use(o.Tool, uint16(now/day))
	if inner(o.Client) { // a webmail server writes for its thieves as for the owners
		firstTool, own = false, false
	}
	b.result(key, a, o, now)
	if first {
		b.recipient(a, o, now)
	}
	s := a.sender
	own = own || firstTool && s.elsewhere() <= 0 // he seldom writes, and is at home
	x := b.suspect(key, s, o, name)
	x.note(o, s, first, !b.written.known(recipientOf(o)))
	limit := b.limit(a, o, now)
	if own && o.Writer == maillog.ByLogin && x.strange <= oneMailing {
		limit += toolPoints
	}
	if s.Alarmed != 0 || s.sum() < limit || own && len(x.queue) <= fewMessages {
		return alarm, false
	}
	s.Alarmed = now
	b.people.urgent(key)
	return x.alarm(s), true
}

// nameOf returns the name of who sent a message.
func nameOf(o *maillog.Outgoing) string {
	switch {
	case o.Writer == maillog.ByNobody:
		return ""
	case o.Writer == maillog.ByAddress && o.Client.IsValid():
		return o.Client.String()
	}
	return string(o.Name)
}

// begin makes a sender of an account. Its logins of today count as if they came after its first mail.
func (b *Detector) begin(a *account, now uint32) {
	a.sender = &sender{Day: uint16(now / day), Period: now / b.span, Hour: now / 3600, Faded: now}
	if b.site.Born == 0 {
		b.site.Born = now
	}
	for _, is := range a.homes.fresh(a.sender.Day) {
		b.arrive(a, now, is)
	}
}

// visit notes from where an account is used. Our own networks are never new: a webmail server or an office gets other addresses for all its
// people at once.
func (b *Detector) visit(a *account, client netip.Addr, now uint32) {
	first, is := a.homes.visit(networkOf(client), uint16(now/day))
	if inner(client) {
		is = known
	}
	if first && a.sender != nil {
		b.arrive(a, now, is)
	}
}

// inner says that an address is of this host or of its private network.
func inner(a netip.Addr) bool {
	a = a.Unmap()
	return a.IsLoopback() || a.IsPrivate()
}

// arrive counts the first use of a network today. A young account still shows where it is at home.
func (b *Detector) arrive(a *account, now uint32, is newness) {
	s := a.sender
	if !a.young(now) {
		b.weigh(s, newNet, is == newRegion)
		if is != newRegion {
			b.weigh(s, moved, is == newPlace)
		}
		return
	}
	s.Today.Tallies[newNet].count(is == newRegion)
	s.Today.Tallies[moved].count(is == newPlace)
	if is == newRegion {
		s.add(newNet, youngNet)
	}
}

// result weighs whether a recipient got the message.
func (b *Detector) result(key uint64, a *account, o *maillog.Outgoing, now uint32) {
	if o.Result == maillog.Deferred || o.Result == maillog.Unwelcome {
		return // neither says anything about the recipient
	}
	fails := failsFor(o)
	if b.written.known(recipientOf(o)) {
		b.refusals.note(o.Domain, fails, now)
	} else if !fails || !b.refusals.all(o.Domain, now) && !b.failsAgain(key, o) {
		b.weigh(a.sender, failed, fails)
	}
}

func failsFor(o *maillog.Outgoing) bool {
	return o.Result == maillog.Bounced || o.Result == maillog.Refused
}

// recipient weighs one more recipient.
func (b *Detector) recipient(a *account, o *maillog.Outgoing, now uint32) {
	s := a.sender
	usual := s.usual()
	lately, first := s.recipient(now)
	if first {
		if usual.Hours != 0 {
			b.weigh(s, oddHour, odd(usual.Hours, now/3600))
		}
		s.Today.Hours |= 1 << (now / 3600 % 24)
	}
	s.rush(float64(lately) / b.busiest(&usual))
	to := recipientOf(o)
	if bit := uint64(to) << 32; !s.Readers.Has(bit) { // a conversation counts once a day
		s.Readers.Add(bit)
		strange := !b.written.known(to)
		b.weigh(s, stranger, strange)
		if s.away() && !a.young(now) {
			b.weigh(s, afar, strange)
		}
	}
	if s.Alarmed == 0 {
		b.written.add(to, uint16(now/day))
	}
}

// weigh counts a sign, and adds its points.
func (b *Detector) weigh(s *sender, x sign, is bool) {
	s.Today.Tallies[x].count(is)
	of, there := signs[x].trust, signs[x].trust*b.site.Share[x]
	for i := range s.Past {
		t := s.Past[i].Tallies[x]
		of, there = of+float64(t.Of), there+float64(t.Is)
	}
	s.add(x, x.weigh(is, there/of))
}

// limit returns how many points make an alarm.
func (b *Detector) limit(a *account, o *maillog.Outgoing, now uint32) float64 {
	limit := float64(alarmPoints)
	switch {
	case o.Writer != maillog.ByLogin:
		limit -= programPoints
	case !a.young(now):
		limit += homePoints * max(0, 1-a.sender.elsewhere()/farPoints)
	}
	if now-b.site.Born < firstDays*day {
		limit += firstPoints
	}
	return limit
}

// busiest returns how many recipients an account may have in an hour without anybody wondering.
func (b *Detector) busiest(usual *habits) float64 {
	if usual.Busiest == 0 {
		return b.site.Busiest
	}
	return max(float64(usual.Busiest), leastBusy)
}

// turn brings an account to the present. What it did on an earlier day becomes its habit, unless somebody else did it.
func (b *Detector) turn(a *account, now uint32) {
	b.expire(a, now)
	s := a.sender
	if s == nil {
		return
	}
	s.fade(now)
	today := uint16(now / day)
	if today <= s.Day {
		return
	}
	period := uint32(s.Day) * day / b.span
	switch {
	case s.Alarmed != 0 && now-s.Alarmed < learnAfter:
		a.homes.forgetSince(uint16(s.Alarmed / day))
		a.tools.forget(0, uint16(s.Alarmed/day))
	case now/b.span-period < periods:
		h := s.Today
		s.Past[period%periods].add(&h)
		b.site.learn(&s.Today)
	}
	s.Day, s.Today, s.Readers = today, habits{}, [2]uint64{}
}

// expire forgets what is too old.
func (b *Detector) expire(a *account, now uint32) {
	if keep := periods * b.span; now > keep {
		oldest := uint16((now - keep + day - 1) / day)
		a.homes.forget(oldest)
		a.tools.forget(oldest, math.MaxUint16)
		a.born = max(a.born, now-keep)
	}
	if a.sender != nil {
		a.sender.expire(now / b.span)
	}
}

// recipientOf returns a shorter hash of a recipient.
func recipientOf(o *maillog.Outgoing) uint32 { return uint32(o.To * 0x9e3779b97f4a7c15 >> 32) }
