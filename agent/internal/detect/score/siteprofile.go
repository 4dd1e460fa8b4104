package score

import (
	"net/netip"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// A siteProfile holds what the scorer has learned about the protected site: its recipients, where its legitimate mail
// comes from, and which blocks would cause collateral damage.
type siteProfile struct {
	keys          keyCodec
	isKnownClient func(netip.Addr) bool // see Config.IsKnown

	// These local recipients and domains have received mail. If the MTA rejects one, the client is not penalized.
	recipients, domains recentSet
	// These recipients and domains do not exist, but trusted senders still use them.
	formerRecipients, formerDomains recentSet

	legitimateNetworks recentSet // networks with accepted mail or logins
	logins             recentSet // pairs of a login name and a network from which it has logged in
	// rejectedNames holds the login names that failed, the senders of relay attempts, the names that networks have
	// tried, and the names that do not fit in a nameList. Each is paired with the source or network that tried it.
	rejectedNames recentSet
	storedFilters storedFilters

	volume         mailVolume
	sharedAddrs    sharedAddrTable
	localMXHosts   map[sourceKey]netip.Addr // MX hosts of the local domains; see SetOwnMX
	correspondents correspondentTracker
	notices        noticeTracker
}

func (s *siteProfile) init(k keyCodec, isKnownClient func(netip.Addr) bool) {
	s.keys = k
	s.volume.keys = k
	s.isKnownClient = isKnownClient
	s.sharedAddrs = sharedAddrTable{keys: k, index: map[uint64]int{}}

	plain := func(tag byte) bloomView { return bloomView{stored: &s.storedFilters, tag: tag} }
	confirmed := func(tag byte) bloomView { return bloomView{stored: &s.storedFilters, tag: tag, isConfirmed: true} }

	s.recipients = recentSet{tag: 'r', earlier: confirmed('r')}
	s.domains = recentSet{tag: 'd', earlier: plain('r')}
	s.formerRecipients = recentSet{tag: 'f', earlier: confirmed('f')}
	s.formerDomains = recentSet{tag: 'g', earlier: plain('f')}
	s.legitimateNetworks = recentSet{tag: 'n', earlier: plain('m')}
	s.logins = recentSet{tag: 'm', earlier: confirmed('m')}
	s.rejectedNames = recentSet{tag: 'l', earlier: plain('l')}
	s.correspondents.progress = recentSet{tag: 'w', earlier: plain('w')}
}

func (s *siteProfile) recentSets() []*recentSet {
	return []*recentSet{
		&s.recipients, &s.domains, &s.formerRecipients, &s.formerDomains,
		&s.legitimateNetworks, &s.logins, &s.rejectedNames, &s.correspondents.progress,
	}
}

// save passes the changed records of the site profile to the callbacks. See Scorer.SaveChanges.
func (s *siteProfile) save(limit int, fn, legacy saveFunc) {
	s.volume.save(legacy)
	s.sharedAddrs.save(limit, legacy)
	s.storedFilters.save(fn)
	for _, set := range s.recentSets() {
		set.save(legacy)
	}
}

// loadRecentKeys restores a record of a recentSet. k starts with the tag of the set.
func (s *siteProfile) loadRecentKeys(k, val []byte) error {
	for _, set := range s.recentSets() {
		if len(k) > 0 && k[0] == set.tag {
			return set.load(k[1:], val)
		}
	}
	return invalidRecordf("unknown set of hashes %x", k)
}

// recordReject records that a login name or recipient was rejected for a client. The client argument is the hash of a
// source or network. recordReject reports whether the same name was already rejected for that client in the last two to
// four weeks.
func (s *siteProfile) recordReject(name uint64, client uint32, at uint32) bool {
	key := pairKey(name, client)
	seen := s.rejectedNames.has(key, at)
	s.rejectedNames.add(key, at)
	return seen
}

// recordRecipient records the recipient of a delivered message, and its domain, as local.
func (s *siteProfile) recordRecipient(e *maillog.Event, at uint32) {
	s.recipients.add(nameKey(e.OrigRecipient), at)
	// Do not record the domain for mail from a private address, because a local webmail server also sends to external
	// domains.
	if !e.Source.IsPrivate() && !e.Source.IsLoopback() {
		s.domains.add(domainKey(e.OrigRecipient), at)
	}
}

// recordLegitimate records the networks of the client of an accepted message or a successful login, and its login name.
func (s *siteProfile) recordLegitimate(k sourceKey, e *maillog.Event, at uint32) {
	for _, parent := range s.keys.parentNets(k) {
		if parent.prefixLen > 0 {
			s.legitimateNetworks.add(parent.key(), at)
		}
	}
	if e.Kind == maillog.AuthSuccess && e.User != 0 {
		s.logins.add(s.loginKey(k, e.User), at)
	}
}

// loginKey returns the key that records a successful login under a name from the network of source k. Later failures
// under that name from that network count as repeats, because a phone with an outdated password retries for days.
func (s *siteProfile) loginKey(k sourceKey, name uint64) recentKey {
	return pairKey(name, s.keys.parentNets(k)[0].hash())
}
