package modeltest

import (
	"net/netip"
	"slices"
	"time"
)

// This file is the reference model. It follows the pages of the manual that its comments name, and uses no code of the
// product. It also covers rare cases that the manual omits.

const (
	day              = 24 * time.Hour
	maxBlockDuration = 7 * day
)

// ports is a set of closed ports. A greater value includes the smaller ones.
type ports int

const (
	noPorts ports = iota
	port25
	allPorts
)

func (p ports) String() string { return [...]string{"no ports", "port 25", "all ports"}[p] }

type kind int

const (
	manualBlock kind = iota
	scoredBlock
	networkBlock // like scoredBlock, but not enforced by peers
	listingBlock // from the pre-accept lookup; neither stored nor replicated
	dnsblBlock   // for the mail server's DNSBL rejections
	allow
	allowRemoval
	unblock
	lift      // ends an automatic block after the client has passed a trial
	delisting // like lift, for the blocks that are based on a DNSBL
)

// An entry is a block, or an order that affects blocks.
type entry struct {
	kind    kind
	origin  string
	prefix  netip.Prefix
	ports   ports  // the ports that a block closes, or those of the blocks that a lift ends
	list    uint16 // the DNSBL of a dnsblBlock
	created time.Time
	until   time.Time // expiry, or the end of an unblock's grace period; zero means never
}

func (e *entry) isAutomatic() bool {
	return e.kind == scoredBlock || e.kind == networkBlock || e.kind == listingBlock || e.kind == dnsblBlock
}

func (e *entry) isBlock() bool { return e.kind == manualBlock || e.isAutomatic() }

func (e *entry) isLive() bool { return e.until.IsZero() || time.Now().Before(e.until) }

// takesPrecedenceOver reports whether e is more specific than other or, for the same prefix, newer.
func (e *entry) takesPrecedenceOver(other *entry) bool {
	if e.prefix == other.prefix {
		return e.created.After(other.created)
	}
	return e.prefix.Bits() > other.prefix.Bits()
}

// cancels reports whether e ends old for the addresses that both cover (replication.md).
func (e *entry) cancels(old *entry) bool {
	isNewer := e.created.After(old.created)
	switch e.kind {
	case unblock:
		inGracePeriod := old.isAutomatic() && old.created.Before(e.until)
		return old.isBlock() && (isNewer || inGracePeriod)
	case lift:
		isFromScoring := old.kind == scoredBlock || old.kind == networkBlock
		return isNewer && isFromScoring && old.ports == e.ports
	case delisting:
		return isNewer && (old.kind == dnsblBlock || old.kind == listingBlock)
	case allowRemoval:
		return isNewer && old.kind == allow && old.prefix == e.prefix
	}
	return false
}

func covers(outer, inner netip.Prefix) bool {
	return outer.Bits() <= inner.Bits() && outer.Contains(inner.Addr())
}

func single(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

// sourceOf returns the client to which an address belongs (scoring.md).
func sourceOf(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, min(a.BitLen(), 64)).Masked() }

// A record is what a node has seen of a client or a network.
type record struct {
	messages, logins int
	hasMailInTrial   bool
	blocks           int       // since the last unblock
	lastDictionary   time.Time // since the last unblock
	hasFailedLogins  bool      // since the last unblock
}

// A feed is an external blocklist on one node.
type feed struct {
	listed  netip.Prefix
	created time.Time
	exempt  []netip.Prefix // clients that had mail credit when the list was loaded
}

// A model is the expected state of one node.
type model struct {
	name    string
	entries []*entry
	records map[netip.Prefix]*record

	configured  map[netip.Prefix]bool // the allow key of the config
	named       map[string]time.Time  // expiry of each DNS-based entry; zero means never
	namedRanges map[string][]netip.Prefix
	feed        *feed
	isOff       bool

	lists        []uint16        // the DNSBLs that the mail server uses
	knownBefore  map[*entry]bool // the peer's DNSBL blocks whose clients were known when they arrived
	suspendsPeer bool

	blocksMade int // since the agent started
	alerts     map[netip.Prefix]bool
}

func newModel(name string, namedRanges map[string][]netip.Prefix) *model {
	return &model{
		name:        name,
		records:     map[netip.Prefix]*record{},
		configured:  map[netip.Prefix]bool{},
		named:       map[string]time.Time{},
		namedRanges: namedRanges,
		knownBefore: map[*entry]bool{},
		alerts:      map[netip.Prefix]bool{},
	}
}

// record returns the record of a client or network, which it creates if necessary.
func (m *model) record(p netip.Prefix) *record {
	if m.records[p] == nil {
		m.records[p] = new(record)
	}
	return m.records[p]
}

func (m *model) isKnown(a netip.Addr) bool {
	r := m.record(sourceOf(a))
	return r.messages+r.logins > 0
}

// needsReview reports whether a block of the client raises the alert "sender" (monitoring.md).
func (m *model) needsReview(a netip.Addr) bool {
	return m.isKnown(a) || m.record(sourceOf(a)).hasMailInTrial
}

// find returns the entries that cover p and for which matches is true.
func (m *model) find(p netip.Prefix, matches func(*entry) bool) (found []*entry) {
	for _, e := range m.entries {
		if covers(e.prefix, p) && matches(e) {
			found = append(found, e)
		}
	}
	return found
}

func (m *model) has(p netip.Prefix, matches func(*entry) bool) bool {
	return len(m.find(p, matches)) > 0
}

// applies reports whether a block or an allowlist entry is live and not canceled for p.
func (m *model) applies(e *entry, p netip.Prefix) bool {
	return e.isLive() && !m.ignores(e) && !m.isCanceled(e, p)
}

func (m *model) isCanceled(e *entry, p netip.Prefix) bool {
	return m.has(p, func(other *entry) bool { return !m.ignores(other) && other.cancels(e) })
}

// ignores reports whether an entry has no effect on this node (rules.md, Peers).
func (m *model) ignores(e *entry) bool {
	isUnusedList := e.kind == dnsblBlock && !slices.Contains(m.lists, e.list)
	return e.origin != m.name && (m.suspendsPeer || e.kind == networkBlock || isUnusedList || m.knownBefore[e])
}

// add makes an entry of this node or of its peer known.
func (m *model) add(e *entry) {
	if slices.Contains(m.entries, e) {
		return
	}

	replaces := func(old *entry) bool {
		isSame := old.origin == e.origin && old.prefix == e.prefix && old.kind == e.kind
		return isSame && e.kind != unblock && e.kind != lift && e.kind != delisting
	}
	m.entries = append(slices.DeleteFunc(m.entries, replaces), e)

	m.knownBefore[e] = e.kind == dnsblBlock && m.isKnown(e.prefix.Addr())

	// An unblock resets the offences of the clients that it covers.
	if e.kind != unblock || m.ignores(e) {
		return
	}
	for p, r := range m.records {
		if covers(e.prefix, p) || p == sourceOf(e.prefix.Addr()) {
			*r = record{messages: r.messages, logins: r.logins}
		}
	}
}

// create adds a new entry of this node.
func (m *model) create(e entry) {
	e.origin = m.name
	e.created = time.Now()
	m.add(&e)
}

func (m *model) receiveFrom(peer *model) {
	for _, e := range peer.entries {
		if e.origin == peer.name && e.kind != listingBlock {
			m.add(e)
		}
	}
}

func (m *model) restart() {
	m.entries = slices.DeleteFunc(m.entries, func(e *entry) bool { return e.kind == listingBlock })
	m.blocksMade = 0
}

// isNeverBlocked reports whether not even an operator can block p (allowlist.md).
func (m *model) isNeverBlocked(p netip.Prefix) bool {
	for allowed := range m.configured {
		if covers(allowed, p) {
			return true
		}
	}
	return p.Addr().IsPrivate()
}

// manualEntry returns the most specific, and then the newest, manual block or allowlist entry for p, or nil.
func (m *model) manualEntry(p netip.Prefix) (best *entry) {
	for _, e := range m.find(p, func(e *entry) bool { return e.kind == manualBlock || e.kind == allow }) {
		if !m.applies(e, p) {
			continue
		}
		if best == nil || e.takesPrecedenceOver(best) {
			best = e
		}
	}
	return best
}

// isNamed reports whether one of the given DNS-based allowlist entries is in force and covers p.
func (m *model) isNamed(p netip.Prefix, rules ...string) bool {
	return slices.ContainsFunc(rules, func(rule string) bool {
		until, exists := m.named[rule]
		isLive := exists && (until.IsZero() || time.Now().Before(until))
		return isLive && slices.ContainsFunc(m.namedRanges[rule], func(r netip.Prefix) bool { return covers(r, p) })
	})
}

// automaticBlocks returns the automatic blocks that apply to p.
func (m *model) automaticBlocks(p netip.Prefix) []*entry {
	return m.find(p, func(e *entry) bool { return e.isAutomatic() && m.applies(e, p) })
}

// isInFeed reports whether the feed blocks p, unless p is allowlisted (feeds.md).
func (m *model) isInFeed(p netip.Prefix) bool {
	f := m.feed
	if f == nil || !covers(f.listed, p) {
		return false
	}

	hadCredit := slices.ContainsFunc(f.exempt, func(client netip.Prefix) bool { return covers(client, p) })
	isUnblocked := m.has(p, func(e *entry) bool {
		return e.kind == unblock && !m.ignores(e) && e.created.After(f.created)
	})
	return !hadCredit && !isUnblocked
}

// closedPorts returns the ports on which packets from p are dropped. A domain: entry exempts a client only once its PTR
// name has been looked up, so mayBeOpen reports that no ports may be closed instead.
func (m *model) closedPorts(p netip.Prefix) (closed ports, mayBeOpen bool) {
	if m.isNeverBlocked(p) {
		return noPorts, false
	}
	if e := m.manualEntry(p); e != nil {
		return e.ports, false
	}
	if m.isNamed(p, spfRule, hostRule) {
		return noPorts, false
	}

	if m.isInFeed(p) {
		closed = port25
	}
	for _, e := range m.automaticBlocks(p) {
		closed = max(closed, e.ports)
	}
	return closed, m.isNamed(p, domainRule)
}

// isExempt reports whether an address must cause no block (rules.md, Exemptions).
func (m *model) isExempt(a netip.Addr) bool {
	p := single(a)
	manual := m.manualEntry(p)
	isAllowed := manual != nil && manual.kind == allow
	inGracePeriod := m.has(p, func(e *entry) bool { return e.kind == unblock && e.isLive() && !m.ignores(e) })
	return m.isNeverBlocked(p) || isAllowed || m.isNamed(p, spfRule, hostRule, domainRule) || inGracePeriod
}

// needsBlock reports whether an offence from an address calls for a new block of the given ports.
func (m *model) needsBlock(a netip.Addr, wanted ports) bool {
	closed, _ := m.closedPorts(single(a))
	return closed < wanted && !m.isExempt(a)
}

// offend records enough offences of a client to reach the threshold (scoring.md).
func (m *model) offend(a netip.Addr, closes ports) {
	client := m.record(sourceOf(a))
	if closes == port25 {
		client.lastDictionary = time.Now()
	} else {
		client.hasFailedLogins = true
	}
	if !m.needsBlock(a, closes) {
		return
	}

	blocked := entry{kind: scoredBlock, prefix: sourceOf(a), ports: closes}
	if closed, _ := m.closedPorts(blocked.prefix); m.isKnown(a) || closed >= closes {
		blocked.prefix = single(a) // the scenarios have too few addresses for a block of a shared /64
	}
	duration := 3 * day << client.blocks // doubles with each block
	blocked.until = time.Now().Add(min(duration, maxBlockDuration))

	if lifted := m.liftedBlock(blocked.prefix); lifted == nil || lifted.ports < closes {
		client.blocks++
	} else if lifted.until.Before(blocked.until) {
		blocked.until = lifted.until // scoring.md: the original block resumes
	}
	m.block(blocked, m.needsReview(a))
}

// block adds a block from scoring, which may extend one of the same prefix.
func (m *model) block(b entry, needsReview bool) {
	extended := m.find(b.prefix, func(e *entry) bool {
		return e.kind == b.kind && e.origin == m.name && e.prefix == b.prefix && m.applies(e, e.prefix)
	})
	if len(extended) == 0 {
		m.blocksMade++
		if needsReview {
			m.alerts[b.prefix] = true
		}
	}

	for _, old := range extended {
		b.ports = max(b.ports, old.ports)
		if old.until.After(b.until) {
			b.until = old.until
		}
	}
	m.create(b)
}

// liftedBlock returns the longest block of p that would still apply without its lift, or nil.
func (m *model) liftedBlock(p netip.Prefix) (longest *entry) {
	for _, b := range m.find(p, (*entry).isLive) {
		isLifted := m.has(p, func(e *entry) bool { return e.kind == lift && e.cancels(b) })
		isUnblocked := m.has(p, func(e *entry) bool { return e.kind == unblock && e.cancels(b) })
		isLongest := longest == nil || !b.until.Before(longest.until)
		if isLifted && !isUnblocked && isLongest {
			longest = b
		}
	}
	return longest
}

// offendTogether records offences from enough addresses, such as attacker, to block their network (rules.md, Network
// blocks and IPv6). neighbor is the only other client in the network.
func (m *model) offendTogether(network netip.Prefix, attacker, neighbor netip.Addr) {
	closed, _ := m.closedPorts(network)
	if closed != noPorts || m.isExempt(attacker) || m.isKnown(neighbor) {
		return
	}

	r := m.record(network)
	duration := 6 * time.Hour << r.blocks // doubles with each block
	until := time.Now().Add(min(duration, maxBlockDuration))
	r.blocks++
	const needsReview = false
	m.block(entry{kind: networkBlock, prefix: network, ports: port25, until: until}, needsReview)
}

// rejectListed records that the mail server keeps rejecting a client that is not blocked (dnsbl.md).
func (m *model) rejectListed(a netip.Addr, list uint16) {
	if !m.isExempt(a) && !m.isKnown(a) {
		m.create(entry{kind: dnsblBlock, prefix: single(a), ports: port25, list: list, until: time.Now().Add(3 * day)})
		m.blocksMade++
		if m.needsReview(a) {
			m.alerts[single(a)] = true
		}
	}
}

// holdListedSYN records a listing from the pre-accept lookup (dnsbl.md).
func (m *model) holdListedSYN(a netip.Addr, ttl time.Duration) {
	if !m.isExempt(a) && m.record(sourceOf(a)).messages == 0 {
		m.create(entry{kind: listingBlock, prefix: single(a), ports: port25, until: time.Now().Add(ttl)})
	}
}

func (m *model) setFeed(listed netip.Prefix) {
	if m.feed == nil {
		m.feed = &feed{created: time.Now()}
	}
	m.feed.listed = listed

	m.feed.exempt = nil
	for client, r := range m.records {
		if r.messages > 0 {
			m.feed.exempt = append(m.feed.exempt, client)
		}
	}
}

// trial returns the lifts that a blocked address earns in a trial, or nil if it gets none (scoring.md).
func (m *model) trial(a netip.Addr) (earned []entry) {
	p := single(a)
	closed, _ := m.closedPorts(p)

	// Find the block that closes those ports for the longest time, or of two such blocks the wider one.
	var longest *entry
	for _, e := range m.automaticBlocks(p) {
		switch {
		case e.ports != closed:
		case e.kind == listingBlock:
			return nil
		case longest == nil || e.until.After(longest.until):
			longest = e
		case e.until.Equal(longest.until) && e.prefix.Bits() < longest.prefix.Bits():
			longest = e
		}
	}
	isHeldByFeed := closed == port25 && m.isInFeed(p)
	if longest == nil || isHeldByFeed {
		return nil
	}

	// A manual block of any of the client's addresses rules out a trial.
	client := sourceOf(a)
	if longest.prefix == p {
		client = p
	}
	for _, e := range m.entries {
		overlap := client
		if covers(client, e.prefix) {
			overlap = e.prefix
		}
		if e.kind == manualBlock && e.prefix.Overlaps(client) && m.applies(e, overlap) {
			return nil
		}
	}

	if longest.kind != dnsblBlock {
		earned = append(earned, entry{kind: lift, prefix: client, ports: closed})
	}

	// A message also ends the DNSBL blocks, including those that only the peer enforces.
	for _, listed := range []netip.Prefix{client, p} {
		isListed := m.has(listed, func(e *entry) bool {
			return e.kind == dnsblBlock && e.isLive() && !m.isCanceled(e, listed)
		})
		if closed == port25 && isListed {
			return append(earned, entry{kind: delisting, prefix: listed})
		}
	}
	return earned
}
