package gossip

import (
	"cmp"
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

// The states of a member.
const (
	Alive        State = "alive"
	Failed       State = "failed"       // it does not answer
	Left         State = "left"         // it said good-bye
	Incompatible State = "incompatible" // it is alive, but shares no version of the replication protocol with this node
	Unreached    State = "unreached"    // a configured peer that is not known as a member
)

// Member is one line of `mxshieldctl peers`.
type Member struct {
	Name    string    `json:"name"` // an unreached peer is named as in the config
	Addr    string    `json:"addr,omitempty"`
	State   State     `json:"state"`
	Self    bool      `json:"self,omitempty"`
	Since   time.Time `json:"since"`             // when it came into this state
	Version string    `json:"version,omitempty"` // of the agent
	Wire    uint32    `json:"wire,omitempty"`    // the highest version of the replication protocol that both speak
	WireMin uint32    `json:"wire_min,omitempty"`
	WireMax uint32    `json:"wire_max,omitempty"`
	Key     string    `json:"key,omitempty"` // id of the key with which it encrypts
	Keys    []string  `json:"keys,omitempty"`
	// ClockOffset is how many seconds its clock is ahead of ours. The error is at most half of RTT. nil: not measured yet.
	ClockOffset *float64 `json:"clock_offset,omitempty"`
	RTT         *float64 `json:"rtt,omitempty"`    // seconds
	Queued      int      `json:"queued,omitempty"` // bytes that wait to be sent to it
	Problem     string   `json:"problem,omitempty"`
	// UDP is set if UDP has not worked for some time, so that messages to the member are sent by TCP.
	UDP UDPFault `json:"udp,omitempty"`
	// Told has a mark for each trouble that the node has sent people a message about. nil: it sends none to anybody.
	Told []uint32 `json:"told,omitempty"`

	keys     []KeyID
	keySince time.Time
}

// The table of members is bounded, since somebody with the key can invent members. To keep invented names from locking out
// real hosts, a full table takes up to maxMembers more, but only from addresses that lately sent or answered a stream
// encrypted with our key.
const (
	maxMembers = 256         // the protocol is meant for up to 200
	beyondEach = 8           // members that one host may add to a full table
	provenFor  = time.Minute // after its last stream
	maxProven  = 256         // hosts that are remembered for their streams
)

// clockSamples is how many measurements of a peer's clock are kept: the one with the shortest round trip counts.
const clockSamples = 4

type member struct {
	node     memberlist.Node // a copy
	meta     meta
	state    State // Alive, Failed, Left
	since    time.Time
	keySince time.Time // when this node learned which key it uses now
	clock    []sample  // oldest first
	conflict string    // the address of another node with the same name
	bye      bool      // it said good-bye
	ended    session   // the last session that said good-bye and was followed by another

	beyond  bool      // it came when the table was full
	answers session   // the session in its last answer to a ping; zero: none
	called  time.Time // when this node last called it because it had been restarted

	// newSession is set if gossip reported a new session of a member that never counted as failed. It is cleared when
	// this node calls the member.
	newSession bool
}

type sample struct{ offset, rtt time.Duration }

func (m *member) addr() netip.AddrPort { return addrOf(&m.node) }

func addrOf(n *memberlist.Node) netip.AddrPort {
	a, _ := netip.AddrFromSlice(n.Addr)
	return netip.AddrPortFrom(a.Unmap(), n.Port)
}

func (m *member) bestClock() (s sample, ok bool) {
	if len(m.clock) == 0 {
		return s, false
	}
	return slices.MinFunc(m.clock, func(a, b sample) int { return cmp.Compare(a.rtt, b.rtt) }), true
}

// table has what this node knows of the members. It copies what it gets from memberlist, which goes on changing its own data
// after the callback.
type table struct {
	self string
	wire Wire
	now  func() time.Time

	mu      sync.Mutex
	members map[string]*member
	addrs   map[netip.Addr]int       // how many members have the address
	proven  map[netip.Addr]time.Time // hosts, and the time of their last stream
}

func newTable(self string, wire Wire, now func() time.Time) *table {
	return &table{self: self, wire: wire, now: now, members: map[string]*member{}, addrs: map[netip.Addr]int{}, proven: map[netip.Addr]time.Time{}}
}

// admissible returns an error if memberlist must not accept the node that an alive message announces.
func (t *table) admissible(n *memberlist.Node) error {
	a, ok := netip.AddrFromSlice(n.Addr)
	switch {
	case !validName(n.Name):
		return fmt.Errorf("%.80q is no name", n.Name)
	case !ok || a.IsUnspecified() || a.IsMulticast() || n.Port == 0:
		return fmt.Errorf("%s:%d is no address of a host", a, n.Port)
	case len(n.Meta) > maxMeta:
		return fmt.Errorf("%d bytes of meta", len(n.Meta))
	// One member with a wrong version here would make memberlist refuse every later push/pull. Our nodes all send 2 and 0.
	case n.PMin > memberlist.ProtocolVersion2Compatible || n.PMax < memberlist.ProtocolVersion2Compatible || n.PCur != memberlist.ProtocolVersion2Compatible || n.DMin != 0 || n.DMax != 0 || n.DCur != 0:
		return fmt.Errorf("protocol version %d (%d to %d)", n.PCur, n.PMin, n.PMax)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.members[n.Name] == nil && len(t.members) >= maxMembers && !t.forgetLocked() && !t.roomBeyondLocked(hostOf(a)) {
		return fmt.Errorf("more than %d members", maxMembers)
	}
	return nil
}

// hostOf maps an address to the host that it belongs to: an IPv4 address or an IPv6 /64.
func hostOf(a netip.Addr) netip.Addr { return block.SourceOf(a, block.SourceBits6).Addr() }

// prove notes that a host with our key is at an address.
func (t *table) prove(a netip.Addr) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.proven[hostOf(a)] = time.Now(); len(t.proven) <= maxProven {
		return
	}
	oldest := hostOf(a)
	for h, at := range t.proven {
		if at.Before(t.proven[oldest]) {
			oldest = h
		}
	}
	delete(t.proven, oldest)
}

func (t *table) roomBeyondLocked(host netip.Addr) bool {
	at, ok := t.proven[host]
	if !ok || time.Since(at) > provenFor || len(t.members) >= 2*maxMembers {
		return false
	}
	n := 0
	for _, m := range t.members {
		n += btoi(m.beyond && hostOf(m.addr().Addr()) == host)
	}
	return n < beyondEach
}

// forgetLocked removes one member to make room: first those that left, then the one that failed longest ago. It returns false
// if all are alive.
func (t *table) forgetLocked() bool {
	var victim *member
	for _, m := range t.members {
		if m.state == Alive || m.node.Name == t.self {
			continue
		}
		if victim == nil || cmp.Or(cmp.Compare(btoi(m.state == Failed), btoi(victim.state == Failed)), m.since.Compare(victim.since)) < 0 {
			victim = m
		}
	}
	if victim == nil {
		return false
	}
	t.removeLocked(victim)
	return true
}

func btoi(b bool) int {
	if b {
		return 1
	}
	return 0
}

func (t *table) removeLocked(m *member) {
	delete(t.members, m.node.Name)
	t.countLocked(m.addr().Addr(), -1)
}

func (t *table) countLocked(a netip.Addr, d int) {
	if t.addrs[a] += d; t.addrs[a] <= 0 {
		delete(t.addrs, a)
	}
}

// put stores what memberlist says of a node. joined is true if the node was not alive before.
func (t *table) put(n *memberlist.Node, state State) (joined bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.members[n.Name]
	now := t.now()
	if m == nil {
		m = &member{since: now, beyond: len(t.members) >= maxMembers}
		t.members[n.Name] = m
	} else {
		t.countLocked(m.addr().Addr(), -1)
	}
	var used KeyID
	if len(m.meta.keys) > 0 {
		used = m.meta.keys[0]
	}
	m.node = *n
	m.node.Addr = slices.Clone(n.Addr)
	m.node.Meta = nil
	previous := m.meta.session
	m.meta, _ = parseMeta(n.Meta) // after an error it has no wire version, which makes the node incompatible
	if m.bye && m.meta.session != previous {
		m.ended = previous
	}
	m.newSession = m.state == Alive && state == Alive && n.Name != t.self && (m.newSession || m.meta.session != previous)
	t.countLocked(m.addr().Addr(), 1)
	if len(m.meta.keys) > 0 && (m.keySince.IsZero() || used != m.meta.keys[0]) {
		m.keySince = time.Now()
	}
	if m.state != state {
		joined = state == Alive
		m.state, m.since = state, now
		if joined {
			m.clock, m.conflict, m.bye = nil, "", false
		}
	}
	return joined
}

// goodBye records that a member is leaving. memberlist may have declared it failed already. A replayed alive message can
// restore an old session of a failed member, so the good-bye of a session that has ended is ignored.
func (t *table) goodBye(name string, of session) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if m := t.members[name]; m != nil && name != t.self && m.meta.session == of && of != m.ended {
		m.bye = true
		if m.state == Failed {
			m.state = Left
		}
	}
}

// answered notes the session in a member's answer to a ping. It returns true if the member was restarted since this node
// learned its meta.
func (t *table) answered(name string, in session) (changed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.members[name]
	if m == nil || name == t.self {
		return false
	}
	m.answers = in
	return m.restarted()
}

// restarted reports whether a member was restarted before anybody missed it. It answers pings, but may not know the cluster.
func (m *member) restarted() bool {
	return m.state == Alive && m.answers != (session{}) && m.answers != m.meta.session
}

// restarted lists the restarted members to call. Each is listed at most once in every, in case its session changes with each
// answer.
func (t *table) restarted(every time.Duration) (list []memberlist.Node) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, m := range t.members {
		if (m.restarted() || m.newSession) && (m.called.IsZero() || time.Since(m.called) >= every) {
			m.called, m.newSession = time.Now(), false
			list = append(list, m.node)
		}
	}
	return list
}

func (t *table) saidBye(name string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.members[name]
	return m != nil && m.bye
}

func (t *table) setSelf(b []byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if m := t.members[t.self]; m != nil {
		var used KeyID
		if len(m.meta.keys) > 0 {
			used = m.meta.keys[0]
		}
		m.meta, _ = parseMeta(b)
		if len(m.meta.keys) > 0 && used != m.meta.keys[0] {
			m.keySince = time.Now()
		}
	}
}

func (t *table) conflict(name, other string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if m := t.members[name]; m != nil {
		m.conflict = other
	}
}

// wireOf is the protocol version to use with a peer, 0 if it is not alive or not compatible.
func (t *table) wireOf(name string) uint32 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.wireLocked(name)
}

func (t *table) wireLocked(name string) uint32 {
	m := t.members[name]
	if m == nil || name == t.self || m.state != Alive {
		return 0
	}
	return t.wire.common(m.meta.wire)
}

// node returns the node of a peer that is alive and compatible.
func (t *table) node(name string) (n memberlist.Node, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.wireLocked(name) == 0 {
		return n, false
	}
	return t.members[name].node, true
}

// answersQueries reports whether a peer is alive and compatible, and whether it supports Cluster.Query.
func (t *table) answersQueries(name string) (alive, supported bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.wireLocked(name) == 0 {
		return false, false
	}
	return true, t.members[name].meta.features&featureQuery != 0
}

// speaks reports whether messages of this sender are accepted. It must be a compatible member, but need not be alive: it may
// just have been taken for dead.
func (t *table) speaks(name string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.members[name]
	return m != nil && name != t.self && t.wire.common(m.meta.wire) != 0
}

func (t *table) peers() (list []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for name := range t.members {
		if t.wireLocked(name) != 0 {
			list = append(list, name)
		}
	}
	slices.Sort(list)
	return list
}

func (t *table) knows(a netip.Addr) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.addrs[a] > 0
}

// hosts adds the addresses and names of the members that have not left.
func (t *table) hosts(to map[netip.Addr]string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for name, m := range t.members {
		if m.state != Left && name != t.self {
			to[m.addr().Addr().WithZone("")] = name
		}
	}
}

// alive reports whether a member with this address is alive.
func (t *table) alive(a netip.AddrPort) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, m := range t.members {
		if m.state == Alive && m.addr() == a {
			return true
		}
	}
	return false
}

// failed lists the failed members, which the seeker calls. It forgets them after a week: by then all automatic blocks that they
// know have ended, so they may as well join as new members.
func (t *table) failed() (list []memberlist.Node) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, m := range t.members {
		if m.state != Failed {
			continue
		}
		if t.now().Sub(m.since) > forgetAfter {
			t.removeLocked(m)
			continue
		}
		list = append(list, m.node)
	}
	return list
}

const forgetAfter = 7 * 24 * time.Hour

func (t *table) addClock(name string, s sample) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if m := t.members[name]; m != nil && name != t.self {
		if len(m.clock) >= clockSamples {
			m.clock = m.clock[1:]
		}
		m.clock = append(m.clock[:len(m.clock):len(m.clock)], s)
	}
}

// medianOffset is how far the clocks of the living peers are ahead of ours, as a median, and the number of these peers.
func (t *table) medianOffset() (time.Duration, int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	var list []time.Duration
	for name, m := range t.members {
		if s, ok := m.bestClock(); ok && m.state == Alive && name != t.self {
			list = append(list, s.offset)
		}
	}
	if len(list) == 0 {
		return 0, 0
	}
	slices.Sort(list)
	n := len(list)
	return (list[(n-1)/2] + list[n/2]) / 2, n
}

func (t *table) snapshot() (list []Member) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for name, m := range t.members {
		s := Member{
			Name: name, Addr: m.addr().String(), State: m.state, Self: name == t.self, Since: m.since, Version: m.meta.version,
			WireMin: m.meta.wire.Min, WireMax: m.meta.wire.Max, Wire: t.wire.common(m.meta.wire),
			keys: m.meta.keys, keySince: m.keySince, Told: m.meta.told,
		}
		for _, k := range m.meta.keys {
			s.Keys = append(s.Keys, k.String())
		}
		if len(s.Keys) > 0 {
			s.Key = s.Keys[0]
		}
		if c, ok := m.bestClock(); ok && m.state == Alive {
			o, r := c.offset.Seconds(), c.rtt.Seconds()
			s.ClockOffset, s.RTT = &o, &r
		}
		if s.State == Alive && s.Wire == 0 {
			s.State = Incompatible
			s.Problem = "it speaks another version of the protocol: upgrade the older of us"
		}
		if m.conflict != "" {
			s.Problem = fmt.Sprintf("%s has the same name: give each host one of its own (cluster.name)", m.conflict)
		}
		list = append(list, s)
	}
	slices.SortFunc(list, func(a, b Member) int { return cmp.Compare(a.Name, b.Name) })
	return list
}
