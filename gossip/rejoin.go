package gossip

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"
)

// DefaultPort is the TCP and UDP port on which nodes listen by default.
const DefaultPort = 7946

const (
	resolveTimeout = 5 * time.Second
	// resolveInterval is the time between DNS lookups of a peer's host name while all its addresses belong to live
	// members.
	resolveInterval = 5 * time.Minute
	// aliasRetryInterval is the time between join attempts for a configured address that responds but is not in the
	// member list. This happens if a member has a second address.
	aliasRetryInterval = time.Minute
	maxAddrsPerName    = 64 // limit on the addresses used from one peer's host name
	maxConcurrentJoins = 16 // limit on concurrent join attempts
)

// rejoiner keeps contacting failed members, and configured peers that are not members, until they respond. memberlist
// forgets failed members, so the two halves of a cluster would otherwise never reconnect after a long partition.
//
// It also contacts members that restarted before their failure was detected. If all configured peers restart at once,
// they know only each other and would not learn of the remaining members until the next push/pull.
type rejoiner struct {
	interval    time.Duration
	defaultPort uint16 // port for peers configured without one
	isSelf      func(netip.AddrPort) bool
	lookupHost  func(ctx context.Context, host string) ([]netip.Addr, error)
	join        func(peer string, at netip.AddrPort) error
	members     *memberTable

	wg            sync.WaitGroup
	joinSlots     chan struct{}
	restartSignal chan struct{} // signals that a member was restarted

	mu              sync.Mutex
	configuredPeers []*configuredPeer
	attempts        map[netip.AddrPort]*joinAttempt
}

// configuredPeer is a peer listed in the config.
type configuredPeer struct {
	configText string
	host       string
	port       uint16
	isIP       bool // true if configured as an IP address rather than a host name

	addrs      []netip.AddrPort
	resolvedAt time.Time
	err        error
}

type joinAttempt struct {
	inProgress bool
	// respondedAt is when this address last responded to a join attempt without appearing in the member list, or zero.
	respondedAt time.Time
	err         error
}

// parsePeer parses a peer such as "192.0.2.7", "mx2.example.org", "mx2:7946" or "[2001:db8::7]:7946".
func parsePeer(s string, port uint16) (*configuredPeer, error) {
	bad := func(err error) error {
		return withHint(fmt.Errorf("invalid peer %.100q: %w", s, err), "use an IP address or host name, followed by :PORT if the port is not "+fmt.Sprint(port))
	}
	p := &configuredPeer{configText: s, port: port}
	if a, err := netip.ParseAddr(strings.Trim(s, "[]")); err == nil {
		s = netip.AddrPortFrom(a, port).String()
	}
	host, ps, err := net.SplitHostPort(s)
	if err != nil {
		host, ps = s, ""
		if strings.Contains(s, ":") {
			return nil, bad(err)
		}
	}
	if ps != "" {
		ap, err := netip.ParseAddrPort("0.0.0.0:" + ps)
		if err != nil || ap.Port() == 0 {
			return nil, bad(fmt.Errorf("invalid port %.10q", ps))
		}
		p.port = ap.Port()
	}
	p.host = host
	if a, err := netip.ParseAddr(host); err == nil {
		if a.IsUnspecified() || a.IsMulticast() {
			return nil, bad(fmt.Errorf("%s is not a unicast IP address", a))
		}
		p.isIP, p.addrs = true, []netip.AddrPort{netip.AddrPortFrom(a.Unmap(), p.port)}
	} else if !validHost(host) {
		return nil, bad(fmt.Errorf("invalid host name %.80q", host))
	}
	return p, nil
}

// parsePeers parses the configured peers and removes duplicates.
func parsePeers(list []string, port uint16) (peers []*configuredPeer, err error) {
	for _, text := range list {
		p, err := parsePeer(text, port)
		if err != nil {
			return nil, err
		}
		if !slices.ContainsFunc(peers, func(o *configuredPeer) bool { return o.host == p.host && o.port == p.port }) {
			peers = append(peers, p)
		}
	}
	return peers, nil
}

// CheckPeer returns an error if s is not a valid peer address or host name.
func CheckPeer(s string) error {
	_, err := parsePeer(s, DefaultPort)
	return err
}

// PeerAddr returns the IP address of a configured peer. It returns false if the peer is a host name.
func PeerAddr(s string) (netip.Addr, bool) {
	p, err := parsePeer(s, DefaultPort)
	if err != nil || !p.isIP {
		return netip.Addr{}, false
	}
	return p.addrs[0].Addr().WithZone(""), true
}

func validHost(s string) bool {
	s = strings.TrimSuffix(s, ".")
	if s == "" || len(s) > 253 {
		return false
	}
	last := ""
	for l := range strings.SplitSeq(s, ".") {
		if len(l) > 63 || !validName(l) {
			return false
		}
		last = l
	}
	return strings.Trim(last, "0123456789") != "" // rejects incomplete IP addresses such as 192.0.2
}

// run contacts missing peers immediately and then periodically, until ctx is done.
func (r *rejoiner) run(ctx context.Context) {
	wait := min(time.Second, r.interval)
	for {
		r.joinMissingPeers(ctx)
		// The interval between join attempts starts short and doubles, since the other nodes may also be starting.
		d := wait*4/5 + rand.N(wait*2/5+1)
		wait = min(2*wait, r.interval)
		for next := time.After(d); next != nil; {
			select {
			case <-ctx.Done():
				r.wg.Wait()
				return
			case <-r.restartSignal:
				r.joinRestartedMembers(ctx)
			case <-next:
				next = nil
			}
		}
	}
}

// notifyRestart wakes the rejoiner so that it contacts restarted members immediately.
func (r *rejoiner) notifyRestart() {
	select {
	case r.restartSignal <- struct{}{}:
	default:
	}
}

func (r *rejoiner) joinRestartedMembers(ctx context.Context) {
	for _, n := range r.members.takeRestartedMembers(r.interval) {
		if a, ok := netip.AddrFromSlice(n.Addr); ok {
			r.wg.Go(func() { _ = r.joinWithLimit(ctx, n.Name, netip.AddrPortFrom(a.Unmap(), n.Port)) })
		}
	}
}

// joinWithLimit contacts a peer as soon as fewer than maxConcurrentJoins attempts are in progress.
func (r *rejoiner) joinWithLimit(ctx context.Context, peer string, at netip.AddrPort) error {
	select {
	case r.joinSlots <- struct{}{}:
		defer func() { <-r.joinSlots }()
		return r.join(peer, at)
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (r *rejoiner) joinMissingPeers(ctx context.Context) {
	// All nodes learn through gossip at about the same time that a member has restarted. To spread out their join
	// attempts, each node waits for this periodic call instead of contacting the member at once.
	r.joinRestartedMembers(ctx)
	r.resolveNames(ctx)
	type target struct {
		peer string
		at   netip.AddrPort
	}
	var list []target
	add := func(peer string, at netip.AddrPort) {
		if !r.isSelf(at) && !r.members.isAlive(at) && !slices.ContainsFunc(list, func(t target) bool { return t.at == at }) {
			list = append(list, target{peer, at})
		}
	}
	r.mu.Lock()
	for _, p := range r.configuredPeers {
		for _, at := range p.addrs {
			add("peer", at)
		}
	}
	r.mu.Unlock()
	for _, n := range r.members.failedNodes() {
		if a, ok := netip.AddrFromSlice(n.Addr); ok {
			add(n.Name, netip.AddrPortFrom(a.Unmap(), n.Port))
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for at, a := range r.attempts {
		if !a.inProgress && !slices.ContainsFunc(list, func(t target) bool { return t.at == at }) && !r.isConfiguredLocked(at) {
			delete(r.attempts, at)
		}
	}
	for _, t := range list {
		a := r.attempts[t.at]
		if a == nil {
			a = &joinAttempt{}
			r.attempts[t.at] = a
		}
		if a.inProgress || time.Since(a.respondedAt) < aliasRetryInterval && a.err == nil && !a.respondedAt.IsZero() {
			continue
		}
		a.inProgress = true
		r.wg.Go(func() {
			err := r.joinWithLimit(ctx, t.peer, t.at)
			// Record the response time only if the address is still not a member, because that time delays the next
			// attempt by aliasRetryInterval. A member that fails again must be retried without this delay.
			member := err == nil && r.members.isAlive(t.at)
			r.mu.Lock()
			defer r.mu.Unlock()
			a.inProgress, a.err = false, err
			a.respondedAt = time.Time{}
			if err == nil && !member {
				a.respondedAt = time.Now()
			}
		})
	}
}

func (r *rejoiner) isConfiguredLocked(at netip.AddrPort) bool {
	return slices.ContainsFunc(r.configuredPeers, func(p *configuredPeer) bool { return slices.Contains(p.addrs, at) })
}

// resolveNames looks up the configured host names concurrently. A name is looked up on every call while one of its
// addresses does not belong to a live member, and otherwise once per resolveInterval.
func (r *rejoiner) resolveNames(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	var wg sync.WaitGroup
	defer wg.Wait()
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range r.configuredPeers {
		if p.isIP {
			continue
		}
		missing := len(p.addrs) == 0 || slices.ContainsFunc(p.addrs, func(a netip.AddrPort) bool { return !r.isSelf(a) && !r.members.isAlive(a) })
		if !missing && time.Since(p.resolvedAt) < resolveInterval {
			continue
		}
		wg.Add(1)
		go func() {
			defer wg.Done()
			addrs, err := r.lookupHost(ctx, p.host)
			r.mu.Lock()
			defer r.mu.Unlock()
			p.err, p.resolvedAt = err, time.Now()
			if err != nil || len(addrs) == 0 {
				return // keep the old addresses, so that a DNS outage does not break the cluster
			}
			p.addrs = p.addrs[:0:0]
			for _, a := range addrs[:min(len(addrs), maxAddrsPerName)] {
				if a = a.Unmap(); !a.IsUnspecified() && !a.IsMulticast() {
					p.addrs = append(p.addrs, netip.AddrPortFrom(a, p.port))
				}
			}
		}()
	}
}

// hasAddr reports whether a configured peer has the address a.
func (r *rejoiner) hasAddr(a netip.Addr) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.ContainsFunc(r.configuredPeers, func(p *configuredPeer) bool {
		return slices.ContainsFunc(p.addrs, func(o netip.AddrPort) bool { return o.Addr() == a })
	})
}

// collectAddrs adds the addresses of the configured peers to the map, with their configured names as values.
func (r *rejoiner) collectAddrs(to map[netip.Addr]string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range r.configuredPeers {
		for _, at := range p.addrs {
			to[at.Addr().WithZone("")] = p.configText
		}
	}
}

// sanitizeForTerminal truncates an error message and replaces unprintable characters, since part of the message may
// come from a remote host.
func sanitizeForTerminal(text string) string {
	return strings.Map(func(r rune) rune {
		if r < ' ' || r > '~' {
			return '?'
		}
		return r
	}, text[:min(len(text), 200)])
}

// unreachedPeers lists the configured peers that are not among the members, with the last error.
func (r *rejoiner) unreachedPeers(members []Member) (list []Member) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range r.configuredPeers {
		reached := false
		var problem error
		for _, at := range p.addrs {
			a := r.attempts[at]
			if r.isSelf(at) || slices.ContainsFunc(members, func(m Member) bool { return m.Addr == at.String() }) || a != nil && a.err == nil && !a.respondedAt.IsZero() {
				reached = true
			} else if a != nil && a.err != nil {
				problem = a.err
			}
		}
		if reached {
			continue
		}
		if problem == nil {
			problem = p.err
		}
		m := Member{Name: p.configText, State: Unreached}
		if problem != nil {
			m.Problem = sanitizeForTerminal(problem.Error())
		}
		list = append(list, m)
	}
	return list
}
