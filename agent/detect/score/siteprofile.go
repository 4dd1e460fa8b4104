package score

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A siteProfile holds what the scorer has learned about the protected site: its recipients, where its legitimate mail
// comes from, and which blocks would cause collateral damage. The scorer uses it to judge an offence in context. For
// example, the rejection of a recipient that received mail last week is the server's fault, and adds no points.
//
// Most fields are recentSets, which remember a hash for two to four weeks. A source is an IPv4 address or an IPv6
// network, and a name is the hash of a recipient, a domain or a login name.
type siteProfile struct {
	keys          keyCodec
	isKnownClient func(netip.Addr, Credit) bool // see Config.IsKnown

	// These local recipients and domains have received mail. If the MTA rejects one, the client is not penalized.
	// The domains in which it has rejected an unknown recipient are there too, under checkedDomainKey.
	recipients, domains recentSet
	// These recipients and domains do not exist, but senders with high mail credit still use them.
	formerRecipients, formerDomains recentSet

	legitimateNetworks recentSet // networks with accepted mail or logins
	logins             recentSet // the names that have logged in, alone and paired with each of their networks
	// addresses holds the same names paired with each of their sources, and the single IPv6 addresses with accepted
	// mail or logins.
	addresses recentSet
	// rejectedNames holds the login names that failed, the senders of relay attempts, the names that networks have
	// tried, and the names that do not fit in a nameList. Each is paired with the source or network that tried it.
	rejectedNames rotatingSet
	storedFilters storedFilters // the same sets, if the state file has them as Bloom filters

	volume         mailVolume
	sharedAddrs    sharedAddrTable
	localMXHosts   map[sourceKey]netip.Addr // MX hosts of the local domains; see SetOwnMX
	correspondents correspondentTracker
	notices        noticeTracker
}

func (site *siteProfile) init(k keyCodec, cfg *Config) {
	site.keys = k
	site.volume.keys = k
	site.isKnownClient = cfg.IsKnown
	site.sharedAddrs = sharedAddrTable{keys: k, index: map[uint64]int{}}

	// Each set has a tag that identifies it in the state file. It also consults the stored Bloom filters with its
	// keys, with or without confirmations (see store_bloom.go). Some sets share one filter.
	plain := func(tag byte) bloomView { return bloomView{stored: &site.storedFilters, tag: tag} }
	confirmed := func(tag byte) bloomView { return bloomView{stored: &site.storedFilters, tag: tag, isConfirmed: true} }

	site.recipients = recentSet{tag: 'r', earlier: confirmed('r')}
	site.domains = recentSet{tag: 'd', earlier: plain('r')}
	site.formerRecipients = recentSet{tag: 'f', earlier: confirmed('f')}
	site.formerDomains = recentSet{tag: 'g', earlier: plain('f')}
	site.legitimateNetworks = recentSet{tag: 'n', earlier: plain('m')}
	site.logins = recentSet{tag: 'm', earlier: confirmed('m')}
	site.addresses = recentSet{tag: addressSetTag, earlier: plain(addressSetTag)}
	site.rejectedNames.generations = [2]recentSet{
		{tag: 'l', earlier: plain('l')},
		{tag: secondNameSetTag, earlier: plain(secondNameSetTag)},
	}
	site.correspondents.progress = recentSet{tag: 'w', earlier: plain('w')}
	for _, set := range site.recentSets() {
		set.capacity = cfg.MaxNames
	}
}

func (site *siteProfile) recentSets() []*recentSet {
	rejected := &site.rejectedNames.generations
	return append(site.fillableSets(), &rejected[0], &rejected[1])
}

// fillableSets returns the sets that ignore new keys when they are full.
func (site *siteProfile) fillableSets() []*recentSet {
	return []*recentSet{
		&site.recipients, &site.domains, &site.formerRecipients, &site.formerDomains,
		&site.legitimateNetworks, &site.logins, &site.addresses, &site.correspondents.progress,
	}
}

// recordReject records that a login name or recipient was rejected for a client. The client argument is the hash of a
// source or network. recordReject reports whether the same name was recently rejected for that client.
func (site *siteProfile) recordReject(name uint64, client uint32, at uint32) bool {
	key := pairKey(name, client)
	seen := site.rejectedNames.has(key, at)
	site.rejectedNames.add(key, at)
	return seen
}

// recordRecipient records the recipient of a delivered message, and its domain, as local.
func (site *siteProfile) recordRecipient(e *maillog.Event, at uint32) {
	site.recipients.add(nameKey(e.OrigRecipient), at)
	site.notices.outages.recordDelivery(e, at)

	// Do not record the domain for mail from a private address, because a local webmail server also sends to external
	// domains.
	if !e.Source.IsPrivate() && !e.Source.IsLoopback() {
		site.domains.add(domainKey(e.OrigRecipient), at)
	}
}

// recordHyphenated records a delivery from a source to a mailbox with a hyphen in its name, before recordRecipient. It
// reports whether two networks have written to the address, which is then no tag that the source has invented.
func (site *siteProfile) recordHyphenated(k sourceKey, address uint64, at uint32) (isShared bool) {
	shared := pairKey(address, 1)
	introduced := site.loginKey(k, address) // the source's network was the first to use the address
	isFromOther := site.hasRecipient(address, at) && !site.recipients.has(introduced, at)

	if isFromOther || site.recipients.has(shared, at) {
		site.recipients.add(shared, at)
		return true
	}
	site.recipients.add(introduced, at)
	return false
}

// hasRecipient reports whether a recipient has recently had mail.
func (site *siteProfile) hasRecipient(name uint64, at uint32) bool {
	return name != noName && site.recipients.has(nameKey(name), at)
}

// shortLoginKey returns the key of a login name without its domain.
func shortLoginKey(name uint64) recentKey { return recentKey{hash: ^shortHash(name), extra: 1} }

// isAccount reports whether the name of a failed login has logged in, with or without its domain. Account wizards try
// both forms.
func (site *siteProfile) isAccount(e *maillog.Event, at uint32) bool {
	if e.User == noName {
		return false
	}

	otherForm := shortLoginKey(e.User)
	if e.ShortUser != noName {
		otherForm = nameKey(e.ShortUser)
	}
	return site.logins.has(nameKey(e.User), at) || site.logins.has(otherForm, at)
}

// checkedDomainKey returns the key of a domain in which the MTA has rejected an unknown recipient.
func checkedDomainKey(domain uint32) recentKey { return recentKey{hash: ^domain, extra: 1} }

// ChecksRecipients reports whether the MTA has rejected an unknown recipient in a domain in the last two to four weeks.
// The domain is given as in maillog.Event.RejectedDomain.
func (s *Scorer) ChecksRecipients(domain uint32, now time.Time) bool {
	return s.site.domains.has(checkedDomainKey(domain), s.clock.seconds(now))
}

// recordLegitimate records the client of an accepted message or a successful login, its networks and its login name.
func (site *siteProfile) recordLegitimate(k sourceKey, e *maillog.Event, at uint32) {
	for _, parent := range site.keys.parentNets(k) {
		if parent.prefixLen > 0 {
			site.legitimateNetworks.add(parent.key(), at)
		}
	}
	if site.keys.isMultiAddress(k) {
		site.addresses.add(site.ipv6Key(e.Source), at)
	}

	if e.Kind == maillog.AuthSuccess && e.User != noName {
		site.logins.add(nameKey(e.User), at)
		if e.ShortUser != noName {
			site.logins.add(shortLoginKey(e.ShortUser), at)
		}
		site.logins.add(site.loginKey(k, e.User), at)
		site.addresses.add(pairKey(e.User, uint32(site.keys.hash(k))), at)
	}
}

// ipv6Key returns the key of a single IPv6 address.
func (site *siteProfile) ipv6Key(a netip.Addr) recentKey {
	hash := site.keys.hash(addressKey(a))
	return pairKey(hash, uint32(hash))
}

// loginKey returns the key that records a successful login under a name from the network of source k. Later failures
// under that name from that network count as repeats, because a phone with an outdated password retries for days.
func (site *siteProfile) loginKey(k sourceKey, name uint64) recentKey {
	return pairKey(name, site.keys.parentNets(k)[0].hash())
}
