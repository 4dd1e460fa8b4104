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
	keys keyCodec
	// recipients holds the local recipients and domains that recently received mail. If the MTA rejects one of them,
	// the client is not penalized.
	recipients recentSet
	// legitimateClients holds the networks, IPv6 addresses and login names that were seen in accepted mail or
	// successful logins.
	legitimateClients recentSet
	// rejectedNames holds the login names that failed, the senders of relay attempts, the names that networks have
	// tried, and the names that do not fit in a nameList. Each key combines the name's hash with the hash of the source
	// or network that tried it.
	rejectedNames    recentSet
	formerRecipients recentSet // nonexistent recipients and domains that trusted senders still use
	volume           mailVolume
	sharedAddrs      sharedAddrTable
	localMXHosts     map[sourceKey]netip.Addr // MX hosts of the local domains; see SetOwnMX
	correspondents   correspondentTracker
	notices          noticeTracker
}

func (s *siteProfile) init(k keyCodec) {
	s.keys, s.volume.keys, s.sharedAddrs.keys = k, k, k
	s.recipients.keyTag, s.legitimateClients.keyTag, s.formerRecipients.keyTag, s.correspondents.progress.keyTag = 'r', 'm', 'f', 'w'
	s.rejectedNames.keyTag = 'l'
}

// recentSets returns the site profile's five Bloom filter sets, for saving and loading.
func (s *siteProfile) recentSets() [5]*recentSet {
	return [...]*recentSet{&s.recipients, &s.legitimateClients, &s.formerRecipients, &s.correspondents.progress, &s.rejectedNames}
}

// save passes each changed record of the site profile to a callback that writes the state file: fn for the current
// format, and legacy for the format of release 0.1.0. See Scorer.SaveChanges.
func (s *siteProfile) save(fn, legacy func(key, val []byte)) {
	s.volume.save(legacy)
	s.sharedAddrs.save(legacy)
	for _, t := range s.recentSets() {
		t.save(fn)
	}
}

// load restores one state file record of the site profile. The tag identifies the Bloom filter set that the record
// belongs to, and k is the rest of the record's key.
func (s *siteProfile) load(tag byte, k, val []byte) error {
	for _, t := range s.recentSets() {
		if t.keyTag == tag {
			return t.load(k, val)
		}
	}
	return fmt.Errorf("%w: %x", errInvalidRecord, append([]byte{auxKeyPrefix, tag}, k...))
}

// recordReject records that a login name or recipient was rejected for a client. The client argument is the hash of a
// source or network. recordReject reports whether the same name was already rejected for that client in the last two to
// four weeks.
func (s *siteProfile) recordReject(name uint64, client uint32, at uint32) bool {
	seen := s.wasRejected(name, client)
	s.rejectedNames.add(uint32(name>>32)^client, at)
	return seen
}

// wasRejected is like recordReject, but records nothing.
func (s *siteProfile) wasRejected(name uint64, client uint32) bool {
	return s.rejectedNames.has(uint32(name>>32) ^ client)
}

// recordRecipient records the recipient of a delivered message, and its domain, as local.
func (s *siteProfile) recordRecipient(e *maillog.Event, at uint32) {
	s.recipients.addConfirmed(uint32(e.OrigRecipient>>32), at)
	// Do not record the domain for mail from a private address, because a local webmail server also sends to external
	// domains.
	if !e.Source.IsPrivate() && !e.Source.IsLoopback() {
		s.recipients.add(uint32(e.OrigRecipient), at)
	}
}

// recordLegitimate marks the client of an accepted message or a successful login as legitimate. It records the client's
// networks, its IPv6 address and its login name.
func (s *siteProfile) recordLegitimate(k sourceKey, e *maillog.Event, at uint32) {
	for _, l := range s.keys.parentNets(k) {
		if l.prefixLen > 0 {
			s.legitimateClients.add(l.hash(), at)
		}
	}
	if s.keys.isMultiAddress(k) {
		s.legitimateClients.add(s.addressHash(e.Source), at)
	}
	if e.Kind != maillog.AuthSuccess {
		return
	}
	s.legitimateClients.add(s.keys.parentNets(k)[0].hash()^loginSalt, at)
	if e.User != 0 {
		s.legitimateClients.addConfirmed(s.loginHash(e), at)
		s.legitimateClients.addConfirmed(accountHash(e), at)
	}
}

// loginSalt is XORed with the hash of a network to form the key that marks a successful login from that network.
const loginSalt = 0x6c6f6769

// accountHash returns the Bloom filter key that records a successful login under the event's login name from anywhere.
func accountHash(e *maillog.Event) uint32 { return uint32(e.User>>32) ^ loginSalt }

// loginHash returns the Bloom filter key that records a successful login under the event's login name from the event's
// network. Later failures under that name from that network count as repeats, because a phone with an outdated
// password retries for days.
func (s *siteProfile) loginHash(e *maillog.Event) uint32 {
	return uint32(e.User>>32) ^ s.keys.parentNets(s.keys.sourceKey(e.Source))[0].hash()
}

// SetOwnMX sets the addresses of the MX hosts of the local domains, replacing the previous list. It keeps at most 1000.
func (s *Scorer) SetOwnMX(list []netip.Addr) {
	own := make(map[sourceKey]netip.Addr, len(list))
	for _, a := range list {
		if a = a.WithZone("").Unmap(); a.IsValid() && !a.IsUnspecified() && len(own) < 1000 {
			own[s.keys.sourceKey(a)] = a
		}
	}
	s.site.localMXHosts = own
}

// CheckCollateral returns why blocking p would affect the mail or logins of third parties, or "" if it would not. A
// source that is exempted for this reason appears in Notices for a day.
func (s *Scorer) CheckCollateral(p netip.Prefix, scope block.Scope, now time.Time) string {
	at := s.clock.seconds(now)
	if p.Bits() < s.keys.sourceBits(p) {
		return s.site.networkExemptionReason(p, scope, at)
	}
	k := s.keys.sourceKey(p.Addr())
	why := s.exemptionReason(k, scope, at)
	if why != "" && s.site.notices.exemptions.add(k, at) {
		s.site.notices.enqueue(exemptionNotice(s.keys.prefix(k), at, why))
	}
	return why
}

func (s *siteProfile) networkExemptionReason(p netip.Prefix, scope block.Scope, at uint32) string {
	for k, a := range s.localMXHosts {
		if p.Contains(a) {
			return s.exemptionReason(k, scope, at, false)
		}
	}
	for c := range s.sharedAddrs.all() {
		if source := s.keys.prefix(c.key); p.Overlaps(source) {
			if why := s.sharedAddrs.exemptionReason(c.key, scope, at, false); why != "" {
				return "the network contains " + source.String() + ", which is exempt: " + why
			}
		}
	}
	return ""
}

// exemptionReason returns why blocking a source would affect third parties, or "" if it would not. A source that was
// blocked before is not exempted as a relay, because its many sender domains may be forged.
func (s *Scorer) exemptionReason(k sourceKey, scope block.Scope, at uint32) string {
	slot, known := s.sources.lookup(k)
	return s.site.exemptionReason(k, scope, at, known && s.sources.recordAt(slot).priorBlocks > 0)
}

func (s *siteProfile) exemptionReason(k sourceKey, scope block.Scope, at uint32, mayForge bool) string {
	if a, ok := s.localMXHosts[k]; ok {
		return "it is an MX host of a local domain (" + a.String() + ")"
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

// Exemptions returns the sources that are currently exempt from automatic blocks. It omits the MX hosts of the local
// domains, because the caller supplied those through SetOwnMX.
func (s *Scorer) Exemptions(now time.Time) []Exemption {
	return s.site.exemptions(s.clock.seconds(now))
}

func (s *siteProfile) exemptions(at uint32) (list []Exemption) {
	seen := map[sourceKey]bool{}
	for c := range s.sharedAddrs.all() {
		if c.isRelay() && !c.onlyTriesUnknownRecipients(at) {
			seen[c.key] = true
			list = append(list, Exemption{s.keys.prefix(c.key), "the many senders whose mail it delivers", false})
		}
	}
	for i := range s.volume.hours {
		for _, c := range s.volume.hours[i].bySource.Counters() {
			if k := c.Key; !seen[k] && s.isMajorSender(k, at) {
				seen[k] = true
				list = append(list, Exemption{s.keys.prefix(k), "its share of accepted mail, 10% or more in the last 24 hours", false})
			}
		}
	}
	for c := range s.sharedAddrs.all() {
		if c.hasManyUsers() && !seen[c.key] {
			list = append(list, Exemption{s.keys.prefix(c.key), "the many users who log in from it", true})
		}
	}
	return list
}
