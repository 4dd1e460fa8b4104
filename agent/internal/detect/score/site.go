package score

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// A siteProfile holds what the scorer has learned about the protected site: its recipients, where its legitimate mail
// comes from, and which blocks would cause collateral damage.
type siteProfile struct {
	keys             keyCodec
	recipients       recentSet // local recipients and domains with recent mail; rejecting them is not a guess
	legitimate       recentSet // networks, IPv6 addresses and login names; see recordLegitimate
	rejected         recentSet // failed login names and recipients of bounces; see recordReject
	formerRecipients recentSet // nonexistent recipients and domains that trusted senders still use
	volume           mailVolume
	sharedAddrs      sharedAddrTable
	ownMXs           map[key]netip.Addr // MX hosts of the local domains; see SetOwnMX
	correspondents   correspondents
	notices          noticeTracker
}

func (s *siteProfile) init(k keyCodec) {
	s.keys, s.volume.keys, s.sharedAddrs.keys = k, k, k
	s.recipients.keyTag, s.legitimate.keyTag, s.formerRecipients.keyTag, s.correspondents.progress.keyTag = 'r', 'm', 'f', 'w'
	s.rejected.keyTag = 'l'
}

// recentSets returns all of the profile's recentSet values, for saving and loading.
func (s *siteProfile) recentSets() [5]*recentSet {
	return [...]*recentSet{&s.recipients, &s.legitimate, &s.formerRecipients, &s.correspondents.progress, &s.rejected}
}

// save calls fn and legacy for each changed record, as described at Scorer.SaveChanges.
func (s *siteProfile) save(fn, legacy func(key, val []byte)) {
	s.volume.save(legacy)
	s.sharedAddrs.save(legacy)
	for _, t := range s.recentSets() {
		t.save(fn)
	}
}

// load restores a record that save passed to fn. k is the part of its key after the tag.
func (s *siteProfile) load(tag byte, k, val []byte) error {
	for _, t := range s.recentSets() {
		if t.keyTag == tag {
			return t.load(k, val)
		}
	}
	return fmt.Errorf("%w: %x", errInvalidRecord, append([]byte{auxKeyPrefix, tag}, k...))
}

// recordReject records that a name was rejected for a source or network. It reports whether the same happened before in
// the last two to four weeks.
func (s *siteProfile) recordReject(name uint64, client uint32, at uint32) bool {
	k := uint32(name>>32) ^ client
	seen := s.rejected.has(k)
	s.rejected.add(k, at)
	return seen
}

// recordRecipient records the recipient of a delivered message, and its domain, as local.
func (s *siteProfile) recordRecipient(e *maillog.Event, at uint32) {
	s.recipients.add(uint32(e.OrigRecipient>>32), at)
	if !e.Source.IsPrivate() && !e.Source.IsLoopback() { // a local webmail server also sends to external domains
		s.recipients.add(uint32(e.OrigRecipient), at)
	}
}

// recordLegitimate records the networks, the IPv6 address and the login name of an accepted message or a successful
// login.
func (s *siteProfile) recordLegitimate(k key, e *maillog.Event, at uint32) {
	for _, l := range s.keys.parentNets(k) {
		if l.bits > 0 {
			s.legitimate.add(l.hash(), at)
		}
	}
	if s.keys.isMultiAddress(k) {
		s.legitimate.add(s.addressHash(e.Source), at)
	}
	if e.Kind != maillog.AuthSuccess {
		return
	}
	s.legitimate.add(s.keys.parentNets(k)[0].hash()^loginSalt, at)
	if e.User != 0 {
		s.legitimate.add(s.loginHash(e), at)
	}
}

// loginSalt is XORed with the hash of a network to form the key that marks a successful login from that network.
const loginSalt = 0x6c6f6769

// loginHash returns the key in siteProfile.legitimate for a login name and the network that it came from. Failures with
// that name from that network do not count as guesses, because a phone with an outdated password retries for days.
func (s *siteProfile) loginHash(e *maillog.Event) uint32 {
	return uint32(e.User>>32) ^ s.keys.parentNets(s.keys.sourceKey(e.Source))[0].hash()
}

// SetOwnMX sets the addresses of the MX hosts of the local domains, replacing the previous list. It keeps at most 1000.
func (s *Scorer) SetOwnMX(list []netip.Addr) {
	own := make(map[key]netip.Addr, len(list))
	for _, a := range list {
		if a = a.WithZone("").Unmap(); a.IsValid() && !a.IsUnspecified() && len(own) < 1000 {
			own[s.keys.sourceKey(a)] = a
		}
	}
	s.site.ownMXs = own
}

// CheckCollateral returns why blocking p would affect the mail or logins of third parties, or "" if it would not. A
// source that is exempted for this reason appears in Notices for a day.
func (s *Scorer) CheckCollateral(p netip.Prefix, scope block.Scope, now time.Time) string {
	at := unixSeconds(now)
	if p.Bits() < s.keys.sourceBits(p) {
		return s.site.networkExemptionReason(p, scope, at)
	}
	k := s.keys.sourceKey(p.Addr())
	why := s.exemptionReason(k, scope, at)
	if why != "" && s.site.notices.exemptions.add(k, at) {
		s.site.notices.raise(exemptionNotice(s.keys.prefix(k), at, why))
	}
	return why
}

func (s *siteProfile) networkExemptionReason(p netip.Prefix, scope block.Scope, at uint32) string {
	for k, a := range s.ownMXs {
		if p.Contains(a) {
			return s.exemptionReason(k, scope, at, false)
		}
	}
	for c := range s.sharedAddrs.all() {
		if source := s.keys.prefix(c.key); p.Overlaps(source) {
			if why := s.sharedAddrs.exemptionReason(c.key, scope, at, false); why != "" {
				return "in it is " + source.String() + ": " + why
			}
		}
	}
	return ""
}

// exemptionReason returns why blocking a source would affect third parties, or "" if it would not. If the source was
// blocked before, its sender domains may be forged and are disregarded.
func (s *Scorer) exemptionReason(k key, scope block.Scope, at uint32) string {
	slot, known := s.sources.lookup(k)
	return s.site.exemptionReason(k, scope, at, known && s.sources.recordAt(slot).priorBlocks > 0)
}

func (s *siteProfile) exemptionReason(k key, scope block.Scope, at uint32, mayForge bool) string {
	if a, ok := s.ownMXs[k]; ok {
		return "it is an MX of our own domains (" + a.String() + ")"
	}
	if s.isMajorSender(k, at) {
		return s.volume.shareOf(k, at).describe()
	}
	return s.sharedAddrs.exemptionReason(k, scope, at, mayForge)
}

// An Exemption describes a source that is never blocked automatically, because a block would also stop the mail or
// logins of third parties.
type Exemption struct {
	Prefix         netip.Prefix
	Reason         string // short human-readable reason
	SubmissionOnly bool   // the exemption covers only the submission ports
}

// Exemptions returns the sources that are exempt at now. It omits the MX hosts of the local domains, which the caller
// already has.
func (s *Scorer) Exemptions(now time.Time) []Exemption { return s.site.exemptions(unixSeconds(now)) }

func (s *siteProfile) exemptions(at uint32) (list []Exemption) {
	seen := map[key]bool{}
	for c := range s.sharedAddrs.all() {
		if c.isRelay() && !c.isOnlyGuessing(at) {
			seen[c.key] = true
			list = append(list, Exemption{s.keys.prefix(c.key), "the mail of many senders that comes from it", false})
		}
	}
	for i := range s.volume.hours {
		for _, c := range s.volume.hours[i].bySource.Counters() {
			if k := c.Key; !seen[k] && s.isMajorSender(k, at) {
				seen[k] = true
				list = append(list, Exemption{s.keys.prefix(k), "its share of the accepted mail, a tenth or more in the last 24 h", false})
			}
		}
	}
	for c := range s.sharedAddrs.all() {
		if c.hasManyUsers() && !seen[c.key] {
			list = append(list, Exemption{s.keys.prefix(c.key), "the many people that log in from it", true})
		}
	}
	return list
}
