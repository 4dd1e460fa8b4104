package gossip

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/mxshield/mxshield/agent/block"
)

// State is the state of a member.
type State string

// These are the possible states of a member.
const (
	Alive        State = "alive"
	Failed       State = "failed"       // the member does not respond
	Left         State = "left"         // the member left gracefully
	Incompatible State = "incompatible" // the member is alive but has no protocol version in common with this node
	Unreached    State = "unreached"    // a peer from the config that has not been reached since this node started
)

// Member describes a node of the cluster, as listed by `mxshieldctl peers`.
type Member struct {
	Name    string    `json:"name"` // node name, or the config entry of a peer whose name is unknown
	Addr    string    `json:"addr,omitempty"`
	State   State     `json:"state"`
	Self    bool      `json:"self,omitempty"`
	Since   time.Time `json:"since"`             // time of the last state change
	Version string    `json:"version,omitempty"` // agent version
	Wire    uint32    `json:"wire,omitempty"`    // highest replication protocol version that both nodes support
	WireMin uint32    `json:"wire_min,omitempty"`
	WireMax uint32    `json:"wire_max,omitempty"`
	Key     string    `json:"key,omitempty"` // ID of the key with which the member encrypts
	Keys    []string  `json:"keys,omitempty"`

	// ClockOffset is the number of seconds by which the member's clock is ahead of the local one, or nil if it has not
	// been measured. The error is at most half of RTT.
	ClockOffset *float64 `json:"clock_offset,omitempty"`
	RTT         *float64 `json:"rtt,omitempty"`    // round-trip time in seconds
	Queued      int      `json:"queued,omitempty"` // bytes queued for sending to the member
	Problem     string   `json:"problem,omitempty"`

	// UDP describes why messages to the member are sent by TCP instead of UDP. It is empty unless UDP has failed for
	// some time.
	UDP UDPFault `json:"udp,omitempty"`
	// Told holds the IDs of the alerts that the member has sent to the operator. It is nil if the member does not send
	// notifications.
	Told []uint32 `json:"told,omitempty"`
	// DryRun is the member's Options.DryRun. It is always false for releases up to 0.4.0.
	DryRun bool `json:"dry_run,omitempty"`

	keys           []KeyID
	activeKeySince time.Time
}

// The number of members is limited, since an attacker with the cluster key can invent members. To keep invented names
// from locking out real hosts, the limit of maxMembers may be exceeded, up to twice that number, by members on
// authenticated hosts. A host is authenticated if it recently sent or answered a TCP stream encrypted with the cluster
// key.
const (
	maxMembers = 256 // regular limit on members; the protocol is designed for up to 200
	// maxOverflowPerHost is how many members one authenticated host may add after the regular limit, maxMembers, has
	// been reached.
	maxOverflowPerHost = 8
	// authenticatedHostTTL is how long a host counts as authenticated after its last TCP stream encrypted with the
	// cluster key.
	authenticatedHostTTL  = time.Minute
	maxAuthenticatedHosts = 256 // limit on the number of authenticated hosts that are remembered
)

// maxClockSamples is the number of clock measurements kept per peer. The one with the shortest round trip is used.
const maxClockSamples = 4

type member struct {
	node           memberlist.Node // copy of memberlist's record
	meta           nodeMeta
	state          State // Alive, Failed or Left
	stateSince     time.Time
	activeKeySince time.Time     // when this node learned which key the member now encrypts with
	clockSamples   []clockSample // clock measurements, oldest first

	conflict     addrConflict
	missingSince time.Time // trusted time at which the member failed or left; zero while it is alive
	sentGoodbye  bool      // true if the member announced that it is leaving
	// endedSession identifies the member's most recent earlier run that ended with a graceful leave. It is used to
	// ignore a replay of that run's goodbye message.
	endedSession sessionID

	addedWhenFull bool // true if the member was admitted beyond the limit of maxMembers
	// ackSession identifies the run of the member that sent the last ping acknowledgement, or is zero. A change reveals
	// a restart.
	ackSession sessionID
	// lastRejoin is the time at which this node last contacted the member to exchange member lists.
	lastRejoin time.Time

	// hasNewSession is set when gossip reports a new session ID for a member that was never considered failed, which
	// means that it restarted unnoticed. It is cleared when this node contacts the member.
	hasNewSession bool

	// checksumDiff is the XOR of the member's checksum of live members and this node's, at the last ping.
	checksumDiff uint64
	// listDiffers is set when checksumDiff takes a new value other than zero. It is cleared when this node contacts the
	// member, so a difference that an exchange of member lists cannot remove causes only one exchange.
	listDiffers bool
}

type clockSample struct{ offset, rtt time.Duration }

func (m *member) addr() netip.AddrPort { return addrOf(&m.node) }

func addrOf(n *memberlist.Node) netip.AddrPort {
	a, _ := netip.AddrFromSlice(n.Addr)
	return netip.AddrPortFrom(a.Unmap(), n.Port)
}

func validMemberAddr(at netip.AddrPort) bool {
	return at.IsValid() && !at.Addr().IsUnspecified() && !at.Addr().IsMulticast() && at.Port() != 0
}

// checksum returns the member's part of memberTable.liveChecksum: the first 8 bytes of the SHA-256 hash of its name and
// address, or zero if it is not alive.
func (m *member) checksum() uint64 {
	if m.state != Alive {
		return 0
	}
	sum := sha256.Sum256([]byte(m.node.Name + " " + m.addr().String()))
	return binary.BigEndian.Uint64(sum[:])
}

func (m *member) bestClockSample() (s clockSample, ok bool) {
	if len(m.clockSamples) == 0 {
		return s, false
	}
	return slices.MinFunc(m.clockSamples, func(a, b clockSample) int { return cmp.Compare(a.rtt, b.rtt) }), true
}

// memberTable holds this node's view of the members. It copies the data from memberlist, which keeps modifying its own
// records after a callback returns.
type memberTable struct {
	selfName     string
	wireVersions Wire
	now          func() time.Time
	trustedNow   func() time.Time

	mu      sync.Mutex
	members map[string]*member
	// authenticatedAt holds the time at which each host last proved, by an encrypted TCP stream, that it has the
	// cluster key.
	authenticatedAt map[netip.Addr]time.Time
	// restored holds the saved members that have not been seen since this node started.
	restored map[string]savedMember
	// liveChecksum is the XOR of the checksums of all members. Nodes compare it to detect a missed membership change.
	liveChecksum uint64
}

func newMemberTable(self string, wire Wire, now func() time.Time) *memberTable {
	return &memberTable{
		selfName:        self,
		wireVersions:    wire,
		now:             now,
		trustedNow:      now,
		members:         map[string]*member{},
		authenticatedAt: map[netip.Addr]time.Time{},
		restored:        map[string]savedMember{},
	}
}

// checkAdmission returns an error if a node that memberlist reports as alive must not become a member.
func (t *memberTable) checkAdmission(n *memberlist.Node) error {
	a := addrOf(n).Addr()
	switch {
	case !validName(n.Name):
		return fmt.Errorf("invalid node name %.80q", n.Name)
	case !validMemberAddr(addrOf(n)):
		return fmt.Errorf("invalid node address %s:%d", a, n.Port)
	case len(n.Meta) > maxMetaSize:
		return fmt.Errorf("node metadata is too large (%d bytes)", len(n.Meta))
	case !hasExpectedVersions(n):
		return fmt.Errorf("unsupported memberlist protocol version %d (range %d to %d)", n.PCur, n.PMin, n.PMax)
	}

	t.mu.Lock()
	defer t.mu.Unlock()

	isNew := t.members[n.Name] == nil
	if !isNew || len(t.members) < maxMembers {
		return nil
	}
	if evicted := t.evictLocked(); evicted {
		return nil
	}
	if t.allowsOverflowLocked(hostOf(a)) {
		return nil
	}
	return fmt.Errorf("cluster size limit of %d nodes reached", maxMembers)
}

// hasExpectedVersions reports whether a node uses protocol version 2 and delegate version 0 of memberlist, as all
// mxshield nodes do. A single member with other versions would make memberlist reject every later state exchange.
func hasExpectedVersions(n *memberlist.Node) bool {
	const protocol = memberlist.ProtocolVersion2Compatible
	protocolOK := n.PMin <= protocol && n.PMax >= protocol && n.PCur == protocol
	delegateOK := n.DMin == 0 && n.DMax == 0 && n.DCur == 0
	return protocolOK && delegateOK
}

// hostOf maps an address to the host that it belongs to: an IPv4 address or an IPv6 /64.
func hostOf(a netip.Addr) netip.Addr { return block.SourceOf(a, block.SourceBits6).Addr() }

// recordAuthenticated records that the host at address a holds the cluster key.
func (t *memberTable) recordAuthenticated(a netip.Addr) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.authenticatedAt[hostOf(a)] = time.Now()
	if len(t.authenticatedAt) <= maxAuthenticatedHosts {
		return
	}

	oldest := hostOf(a)
	for host, at := range t.authenticatedAt {
		if at.Before(t.authenticatedAt[oldest]) {
			oldest = host
		}
	}
	delete(t.authenticatedAt, oldest)
}

func (t *memberTable) allowsOverflowLocked(host netip.Addr) bool {
	authenticated := time.Since(t.authenticatedAt[host]) <= authenticatedHostTTL
	if !authenticated || len(t.members) >= 2*maxMembers {
		return false
	}

	added := 0
	for _, m := range t.members {
		if m.addedWhenFull && hostOf(m.addr().Addr()) == host {
			added++
		}
	}
	return added < maxOverflowPerHost
}

// evictLocked removes one member to make room. It returns false if all members are alive.
func (t *memberTable) evictLocked() bool {
	var victim *member
	for _, m := range t.members {
		if m.state == Alive || m.node.Name == t.selfName {
			continue
		}
		if victim == nil || m.evictedBefore(victim) {
			victim = m
		}
	}

	if victim == nil {
		return false
	}
	delete(t.members, victim.node.Name)
	return true
}

// evictedBefore orders the members that are not alive: those that left come first, and then the longest missing.
func (m *member) evictedBefore(other *member) bool {
	if m.state != other.state {
		return m.state == Left
	}
	return m.stateSince.Before(other.stateSince)
}

// update stores a node and its state as reported by memberlist. joined is true if the node has just become alive.
func (t *memberTable) update(n *memberlist.Node, state State) (joined bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	now := t.now()
	trustedNow := t.trustedTime()
	delete(t.restored, n.Name)

	m := t.members[n.Name]
	if m == nil {
		m = &member{stateSince: now, addedWhenFull: len(t.members) >= maxMembers}
		t.members[n.Name] = m
	}

	t.liveChecksum ^= m.checksum() // takes the old record out of the checksum

	m.node = *n
	m.node.Addr = slices.Clone(n.Addr)
	m.node.Meta = nil
	if m.conflict.addr == m.addr() {
		m.conflict = addrConflict{}
	}

	previous := m.meta.session
	m.setMeta(n.Meta)
	sessionChanged := m.meta.session != previous
	if m.sentGoodbye && sessionChanged {
		m.endedSession = previous
	}
	peerStaysAlive := m.state == Alive && state == Alive && n.Name != t.selfName
	m.hasNewSession = peerStaysAlive && (m.hasNewSession || sessionChanged)

	if m.state != state {
		joined = state == Alive
		m.state = state
		m.stateSince = now
		m.checksumDiff = 0
		m.listDiffers = false
		if joined {
			m.clockSamples = nil
			m.sentGoodbye = false
			m.missingSince = time.Time{}
		} else {
			m.missingSince = trustedNow
		}
	}

	t.liveChecksum ^= m.checksum() // puts the new record in
	return joined
}

// recordGoodbye records that a member is leaving gracefully, even if memberlist has already declared it failed. It
// ignores a goodbye message from an earlier run (session) of the member, because an attacker could replay that run's
// alive message and then its goodbye.
func (t *memberTable) recordGoodbye(name string, session sessionID) {
	t.mu.Lock()
	defer t.mu.Unlock()

	m := t.members[name]
	if m == nil || name == t.selfName {
		return
	}
	if session != m.meta.session || session == m.endedSession {
		return
	}

	m.sentGoodbye = true
	if m.state == Failed {
		m.state = Left
	}
}

// recordAckSession stores the session ID from a member's ping acknowledgement. It reports whether the member has
// restarted since this node received its metadata.
func (t *memberTable) recordAckSession(name string, session sessionID) (changed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	m := t.members[name]
	if m == nil || name == t.selfName {
		return false
	}
	m.ackSession = session
	return m.hasRestarted()
}

func (t *memberTable) checksum() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.liveChecksum
}

// recordAckChecksum compares the checksum from a member's ping acknowledgement with this node's. It reports whether the
// two nodes must exchange their member lists.
func (t *memberTable) recordAckChecksum(name string, checksum uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	m := t.members[name]
	if m == nil || name == t.selfName || m.state != Alive {
		return false
	}

	if diff := checksum ^ t.liveChecksum; diff != m.checksumDiff {
		m.checksumDiff = diff
		m.listDiffers = diff != 0
	}
	return m.listDiffers
}

// hasRestarted reports whether the member restarted before its failure was detected. Such a member responds to pings
// but may not know the rest of the cluster.
func (m *member) hasRestarted() bool {
	return m.state == Alive && m.ackSession != (sessionID{}) && m.ackSession != m.meta.session
}

// takeUnsyncedMembers returns the members that must be contacted because they have restarted or have another member
// list. Each is returned at most once per interval, so that a member that appears to change constantly does not cause a
// flood of join attempts.
func (t *memberTable) takeUnsyncedMembers(interval time.Duration) (list []memberlist.Node) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, m := range t.members {
		unsynced := m.hasRestarted() || m.hasNewSession || m.listDiffers
		due := time.Since(m.lastRejoin) >= interval
		if unsynced && due {
			m.lastRejoin = time.Now()
			m.hasNewSession = false
			m.listDiffers = false
			list = append(list, m.node)
		}
	}
	return list
}

func (t *memberTable) hasSentGoodbye(name string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.members[name]
	return m != nil && m.sentGoodbye
}

// setMeta stores the member's encoded metadata. If it is invalid, the member's protocol version stays zero, which marks
// it as incompatible.
func (m *member) setMeta(b []byte) {
	oldKeys := m.meta.keys
	m.meta, _ = parseMeta(b)
	if len(m.meta.keys) == 0 {
		return
	}
	if len(oldKeys) == 0 || oldKeys[0] != m.meta.keys[0] {
		m.activeKeySince = time.Now()
	}
}

func (t *memberTable) setSelfMeta(b []byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if m := t.members[t.selfName]; m != nil {
		m.setMeta(b)
	}
}

// wireVersion returns the protocol version to use with a peer, or 0 if the peer is not alive or is incompatible.
func (t *memberTable) wireVersion(name string) uint32 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.wireVersionLocked(name)
}

func (t *memberTable) wireVersionLocked(name string) uint32 {
	m := t.members[name]
	if m == nil || name == t.selfName || m.state != Alive {
		return 0
	}
	return t.wireVersions.highestCommon(m.meta.wireVersions)
}

// liveNode returns memberlist's record of a peer, if the peer is alive and compatible.
func (t *memberTable) liveNode(name string) (n memberlist.Node, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.wireVersionLocked(name) == 0 {
		return n, false
	}
	return t.members[name].node, true
}

// supportsQueries reports whether a peer is alive and compatible, and whether it supports Cluster.Query.
func (t *memberTable) supportsQueries(name string) (alive, supported bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.wireVersionLocked(name) == 0 {
		return false, false
	}
	return true, t.members[name].meta.features&featureQuery != 0
}

// acceptsFrom reports whether messages from the named sender are accepted. The sender must be a compatible member, but
// need not be alive, since it may have been declared failed by mistake.
func (t *memberTable) acceptsFrom(name string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.members[name]
	return m != nil && name != t.selfName && t.wireVersions.highestCommon(m.meta.wireVersions) != 0
}

func (t *memberTable) peers() (list []string) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for name := range t.members {
		if t.wireVersionLocked(name) != 0 {
			list = append(list, name)
		}
	}
	slices.Sort(list)
	return list
}

func (t *memberTable) hasAddr(a netip.Addr) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, m := range t.members {
		if m.addr().Addr() == a {
			return true
		}
	}
	return false
}

// collectAddrs adds the addresses and names of the members that have not left to the map.
func (t *memberTable) collectAddrs(to map[netip.Addr]string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for name, m := range t.members {
		if m.state != Left && name != t.selfName {
			to[m.addr().Addr().WithZone("")] = name
		}
	}
}

// isAlive reports whether a live member has the address a.
func (t *memberTable) isAlive(a netip.AddrPort) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, m := range t.members {
		if m.state == Alive && m.addr() == a {
			return true
		}
	}
	return false
}

func (t *memberTable) addClockSample(name string, s clockSample) {
	t.mu.Lock()
	defer t.mu.Unlock()

	m := t.members[name]
	if m == nil || name == t.selfName {
		return
	}
	if len(m.clockSamples) >= maxClockSamples {
		m.clockSamples = m.clockSamples[1:]
	}
	m.clockSamples = append(slices.Clip(m.clockSamples), s)
}

// medianClockOffset returns the median amount by which the clocks of live peers are ahead of the local clock, and the
// number of those peers.
func (t *memberTable) medianClockOffset() (time.Duration, int) {
	t.mu.Lock()
	defer t.mu.Unlock()

	var offsets []time.Duration
	for _, m := range t.members {
		if sample, ok := m.bestClockSample(); ok && m.state == Alive {
			offsets = append(offsets, sample.offset)
		}
	}
	if len(offsets) == 0 {
		return 0, 0
	}

	slices.Sort(offsets)
	n := len(offsets)
	return (offsets[(n-1)/2] + offsets[n/2]) / 2, n
}

func (t *memberTable) snapshot() (list []Member) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for name, m := range t.members {
		entry := Member{
			Name:           name,
			Addr:           m.addr().String(),
			State:          m.state,
			Self:           name == t.selfName,
			Since:          m.stateSince,
			Version:        m.meta.version,
			WireMin:        m.meta.wireVersions.Min,
			WireMax:        m.meta.wireVersions.Max,
			Wire:           t.wireVersions.highestCommon(m.meta.wireVersions),
			keys:           m.meta.keys,
			activeKeySince: m.activeKeySince,
			Told:           m.meta.sentAlerts,
			DryRun:         m.meta.features&featureDryRun != 0,
		}

		for _, k := range m.meta.keys {
			entry.Keys = append(entry.Keys, k.String())
		}
		if len(entry.Keys) > 0 {
			entry.Key = entry.Keys[0]
		}

		if sample, ok := m.bestClockSample(); ok && m.state == Alive {
			entry.ClockOffset = new(sample.offset.Seconds())
			entry.RTT = new(sample.rtt.Seconds())
		}

		if entry.State == Alive && entry.Wire == 0 {
			entry.State = Incompatible
			entry.Problem = "incompatible protocol version; upgrade the older node"
		}
		if m.conflict.duplicate {
			entry.Problem = fmt.Sprintf("the node at %s has the same name; set a unique cluster.name on each node",
				m.conflict.addr)
		}
		list = append(list, entry)
	}

	slices.SortFunc(list, func(a, b Member) int { return cmp.Compare(a.Name, b.Name) })
	return list
}
