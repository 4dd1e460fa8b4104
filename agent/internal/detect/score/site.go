package score

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// site is what is known of the protected site: who gets mail here, from where mail comes, and which blocks would hurt others.
type site struct {
	keys         keys
	readers      recent // recipients who got mail, and their domains; to write to them is no guess, whatever the user database says now
	goodNetworks recent // networks and IPv6 addresses with mail or logins, and login names; see noteGoodNetworks
	rejected     recent // failed login names and recipients of bounces; see repeats
	former       recent // recipients and domains that are not here, and that trusted senders write to
	share        share
	crowds       crowds
	own          map[key]netip.Addr // MXs of our own domains, see SetOwnMX
	written      written
	notices      notices
}

func (x *site) init(k keys) {
	x.keys, x.share.keys, x.crowds.keys = k, k, k
	x.readers.name, x.goodNetworks.name, x.former.name, x.written.steps.name = 'r', 'm', 'f', 'w'
	x.rejected.name = 'l'
}

// seen are the parts that remember what was seen in the last weeks.
func (x *site) seen() [5]*recent {
	return [...]*recent{&x.readers, &x.goodNetworks, &x.former, &x.written.steps, &x.rejected}
}

// save calls fn and old as Scorer.Changed does.
func (x *site) save(fn, old func(key, val []byte)) {
	x.share.save(old)
	x.crowds.save(old)
	for _, t := range x.seen() {
		t.save(fn)
	}
}

// load takes in what save gave to fn. k is the key behind the name.
func (x *site) load(name byte, k, val []byte) error {
	for _, t := range x.seen() {
		if t.name == name {
			return t.load(k, val)
		}
	}
	return fmt.Errorf("%w: %x", errRecord, append([]byte{special, name}, k...))
}

// repeats records that a name was rejected for a source or network, and reports whether that has happened before in the
// last two to four weeks.
func (x *site) repeats(name uint64, client uint32, at uint32) bool {
	k := uint32(name>>32) ^ client
	seen := x.rejected.has(k)
	x.rejected.add(k, at)
	return seen
}

// noteReader notes who got a message.
func (x *site) noteReader(e *maillog.Event, at uint32) {
	x.readers.add(uint32(e.Asked>>32), at)
	if !e.Source.IsPrivate() && !e.Source.IsLoopback() { // a webmail server of ours writes to all domains
		x.readers.add(uint32(e.Asked), at)
	}
}

// noteGoodNetworks notes from where mail or a login came.
func (x *site) noteGoodNetworks(k key, e *maillog.Event, at uint32) {
	for _, l := range x.keys.levels(k) {
		if l.bits > 0 {
			x.goodNetworks.add(l.hash(), at)
		}
	}
	if x.keys.coversMany(k) {
		x.goodNetworks.add(x.addressHash(e.Source), at)
	}
	if e.Kind != maillog.AuthSuccess {
		return
	}
	x.goodNetworks.add(x.keys.levels(k)[0].hash()^loginSalt, at)
	if e.User != 0 {
		x.goodNetworks.add(x.loginHash(e), at)
	}
}

// loginSalt turns the hash of a network into the key that says that a user has logged in from it.
const loginSalt = 0x6c6f6769

// loginHash stands in goodNetworks for a login name and the network that it came from. Wrong passwords of that name from there are no
// guesses: a telephone with an old password tries for days.
func (x *site) loginHash(e *maillog.Event) uint32 {
	return uint32(e.User>>32) ^ x.keys.levels(x.keys.of(e.Source))[0].hash()
}

// SetOwnMX sets the addresses of the MXs of our own domains, as the DNS has them. It replaces the last list. At most 1000 are kept.
func (s *Scorer) SetOwnMX(list []netip.Addr) {
	own := make(map[key]netip.Addr, len(list))
	for _, a := range list {
		if a = a.WithZone("").Unmap(); a.IsValid() && !a.IsUnspecified() && len(own) < 1000 {
			own[s.keys.of(a)] = a
		}
	}
	s.site.own = own
}

// Hurts says why a block of p would hurt others, because mail or logins of theirs come from there. It is empty if none are known. A source
// that is spared for this is in Notices for a day.
func (s *Scorer) Hurts(p netip.Prefix, scope block.Scope, now time.Time) string {
	at := unix(now)
	if p.Bits() < s.keys.width(p) {
		return s.site.whyNetworkHurts(p, scope, at)
	}
	k := s.keys.of(p.Addr())
	why := s.whyHurts(k, scope, at)
	if why != "" && s.site.notices.spared.add(k, at) {
		s.site.notices.tell(sparedNotice(s.keys.prefix(k), at, why))
	}
	return why
}

func (x *site) whyNetworkHurts(p netip.Prefix, scope block.Scope, at uint32) string {
	for k, a := range x.own {
		if p.Contains(a) {
			return x.whyHurts(k, scope, at, false)
		}
	}
	for c := range x.crowds.all() {
		if source := x.keys.prefix(c.key); p.Overlaps(source) {
			if why := x.crowds.whyHurts(c.key, scope, at, false); why != "" {
				return "in it is " + source.String() + ": " + why
			}
		}
	}
	return ""
}

// whyHurts says why a block of a source would hurt others. If it was blocked before, its many sender domains may be forged.
func (s *Scorer) whyHurts(k key, scope block.Scope, at uint32) string {
	slot, known := s.sources.lookup(k)
	return s.site.whyHurts(k, scope, at, known && s.sources.rec(slot).repeat > 0)
}

func (x *site) whyHurts(k key, scope block.Scope, at uint32, forges bool) string {
	if a, ok := x.own[k]; ok {
		return "it is an MX of our own domains (" + a.String() + ")"
	}
	if x.greatShare(k, at) {
		return x.share.brought(k, at).words()
	}
	return x.crowds.whyHurts(k, scope, at, forges)
}

// A Spare is a source that is never blocked automatically, because mail or logins of others would be blocked with it.
type Spare struct {
	Prefix netip.Prefix
	Why    string // in a few words
	Logins bool   // it is spared a block of the submission ports only
}

// Spared returns the sources that are spared at now. The MXs of our own domains are left out, because the caller knows them.
func (s *Scorer) Spared(now time.Time) []Spare { return s.site.spares(unix(now)) }

func (x *site) spares(at uint32) (list []Spare) {
	seen := map[key]bool{}
	for c := range x.crowds.all() {
		if c.sendsMail() && !c.guesses(at) {
			seen[c.key] = true
			list = append(list, Spare{x.keys.prefix(c.key), "the mail of many senders that comes from it", false})
		}
	}
	for i := range x.share.hours {
		for _, c := range x.share.hours[i].by.Counters() {
			if k := c.Key; !seen[k] && x.greatShare(k, at) {
				seen[k] = true
				list = append(list, Spare{x.keys.prefix(k), "its share of the accepted mail, a tenth or more in the last 24 h", false})
			}
		}
	}
	for c := range x.crowds.all() {
		if c.logsIn() && !seen[c.key] {
			list = append(list, Spare{x.keys.prefix(c.key), "the many people that log in from it", true})
		}
	}
	return list
}
