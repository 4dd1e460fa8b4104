package gossip

import (
	"cmp"
	"context"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"
)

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

// rejoiner keeps contacting missing members, and configured peers that are not members, until they respond. memberlist
// forgets members that fail or leave, so the two halves of a cluster would otherwise never reconnect after a long
// partition, and a restarted node would depend on its configured peers.
//
// It also exchanges member lists with live members that have restarted before their failure was detected, or whose list
// differs from this node's. memberlist gossips each change only a limited number of times, and a node that misses one
// would not learn of it until the next push/pull, which takes up to three minutes in a cluster of 50 nodes.
type rejoiner struct {
	interval    time.Duration
	defaultPort uint16 // port for peers configured without one
	isSelf      func(netip.AddrPort) bool
	lookupHost  func(ctx context.Context, host string) ([]netip.Addr, error)
	join        func(peer string, at netip.AddrPort) error
	ping        func(peer string, at netip.AddrPort) error
	members     *memberTable

	wg           sync.WaitGroup
	joinSlots    chan struct{}
	resyncSignal chan struct{} // signals that a live member must be contacted

	mu              sync.Mutex
	configuredPeers []*configuredPeer
	attempts        map[netip.AddrPort]*joinAttempt
}

type joinAttempt struct {
	inProgress bool
	// respondedAt is when this address last responded to a join attempt without appearing in the member list, or zero.
	respondedAt time.Time
	err         error
}

// run contacts missing peers immediately and then periodically, until ctx is done.
func (r *rejoiner) run(ctx context.Context) {
	wait := min(time.Second, r.interval)
	for first := true; ; first = false {
		r.joinMissingPeers(ctx, first)

		// The interval between join attempts starts short and doubles, since the other nodes may also be starting.
		delay := wait*4/5 + rand.N(wait*2/5+1) // 80 to 120% of wait
		wait = min(2*wait, r.interval)

		for next := time.After(delay); next != nil; {
			select {
			case <-ctx.Done():
				r.wg.Wait()
				return
			case <-r.resyncSignal:
				r.joinUnsyncedMembers(ctx)
			case <-next:
				next = nil
			}
		}
	}
}

// scheduleResync wakes the rejoiner so that it contacts the result of memberTable.takeUnsyncedMembers immediately.
func (r *rejoiner) scheduleResync() {
	select {
	case r.resyncSignal <- struct{}{}:
	default:
	}
}

func (r *rejoiner) joinUnsyncedMembers(ctx context.Context) {
	for _, n := range r.members.takeUnsyncedMembers(r.interval) {
		r.wg.Go(func() { _ = r.joinWithLimit(ctx, n.Name, addrOf(&n)) })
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

// joinTarget is an address at which a missing peer is contacted.
type joinTarget struct {
	name string // name of the member that had the address, or "" for a configured peer
	at   netip.AddrPort
}

func hasTarget(list []joinTarget, at netip.AddrPort) bool {
	return slices.ContainsFunc(list, func(t joinTarget) bool { return t.at == at })
}

// isMissing reports whether an address belongs to neither this node nor a live member.
func (r *rejoiner) isMissing(at netip.AddrPort) bool { return !r.isSelf(at) && !r.members.isAlive(at) }

// joinTargets returns the addresses of the configured peers and missing members, except those of live members.
//
// A member that has left may have been stopped or removed from the cluster, and this node cannot tell which. It keeps
// contacting that member until its own next start. After that start, it contacts the member only while a configured
// peer is missing, and forgets it as soon as none is. The first round of attempts therefore omits such members.
func (r *rejoiner) joinTargets(first bool) (list []joinTarget) {
	add := func(name string, at netip.AddrPort) {
		if r.isMissing(at) && !hasTarget(list, at) {
			list = append(list, joinTarget{name, at})
		}
	}

	for _, at := range r.configuredAddrs() {
		add("", at)
	}
	for _, m := range r.members.missing() {
		if !first || !m.Left {
			add(m.Name, m.Addr)
		}
	}
	return list
}

// contact joins the node at a target's address. The address of a missing member may have been assigned to a node of
// another cluster, which may even have the same key, so the node there must first respond to the member's name.
func (r *rejoiner) contact(ctx context.Context, t joinTarget) error {
	if t.name == "" {
		return r.joinWithLimit(ctx, "peer", t.at)
	}
	if err := r.ping(t.name, t.at); err != nil {
		return err
	}
	return r.joinWithLimit(ctx, t.name, t.at)
}

func (r *rejoiner) joinMissingPeers(ctx context.Context, first bool) {
	// All nodes learn through gossip at about the same time that a member has restarted. To spread out their join
	// attempts, each node waits for this periodic call instead of contacting the member at once.
	r.joinUnsyncedMembers(ctx)

	r.resolveNames(ctx)
	r.members.expireMissing()

	live := slices.DeleteFunc(r.members.snapshot(), func(m Member) bool { return m.State == Failed || m.State == Left })
	if len(r.unreachedPeers(live)) == 0 {
		r.members.forgetRestoredLeft()
	}

	targets := r.joinTargets(first)
	r.mu.Lock()
	defer r.mu.Unlock()

	for at, attempt := range r.attempts {
		if !attempt.inProgress && !hasTarget(targets, at) && !r.isConfiguredLocked(at) {
			delete(r.attempts, at)
		}
	}

	for _, target := range targets {
		attempt := r.attempts[target.at]
		if attempt == nil {
			attempt = &joinAttempt{}
			r.attempts[target.at] = attempt
		}
		respondedRecently := time.Since(attempt.respondedAt) < aliasRetryInterval
		if attempt.inProgress || respondedRecently {
			continue
		}
		attempt.inProgress = true
		r.wg.Go(func() { r.attemptJoin(ctx, target, attempt) })
	}
}

// attemptJoin contacts a target and records the result in attempt.
func (r *rejoiner) attemptJoin(ctx context.Context, target joinTarget, attempt *joinAttempt) {
	err := r.contact(ctx, target)
	// Record the response time only if a configured address is still not a member, because that time delays the next
	// attempt by aliasRetryInterval. A member that fails again must be retried without this delay.
	isAlias := err == nil && target.name == "" && !r.members.isAlive(target.at)

	r.mu.Lock()
	defer r.mu.Unlock()
	*attempt = joinAttempt{err: err}
	if isAlias {
		attempt.respondedAt = time.Now()
	}
}

// configuredAddrs returns the known addresses of the configured peers, in the order of the config.
func (r *rejoiner) configuredAddrs() (list []netip.AddrPort) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range r.configuredPeers {
		list = append(list, p.addrs...)
	}
	return list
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
		missing := len(p.addrs) == 0 || slices.ContainsFunc(p.addrs, r.isMissing)
		if !missing && time.Since(p.resolvedAt) < resolveInterval {
			continue
		}

		wg.Go(func() { r.resolve(ctx, p) })
	}
}

// resolve looks up the host name of a configured peer and stores the result.
func (r *rejoiner) resolve(ctx context.Context, p *configuredPeer) {
	addrs, err := r.lookupHost(ctx, p.host)

	r.mu.Lock()
	defer r.mu.Unlock()
	p.err = err
	p.resolvedAt = time.Now()
	if err != nil || len(addrs) == 0 {
		return // keep the old addresses, so that a DNS outage does not break the cluster
	}

	p.addrs = nil
	for _, a := range addrs[:min(len(addrs), maxAddrsPerName)] {
		a = a.Unmap()
		if !a.IsUnspecified() && !a.IsMulticast() {
			p.addrs = append(p.addrs, netip.AddrPortFrom(a, p.port))
		}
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
	const maxLen = 200
	text = text[:min(len(text), maxLen)]
	return strings.Map(func(r rune) rune {
		if r < ' ' || r > '~' {
			return '?'
		}
		return r
	}, text)
}

// unreachedPeers lists the configured peers that are not among the members, with the last error. A peer that was a
// member before this node started has its saved name and address. Any other peer is named by its config entry.
func (r *rejoiner) unreachedPeers(members []Member) (list []Member) {
	missing := r.members.missing()

	r.mu.Lock()
	defer r.mu.Unlock()

	for _, p := range r.configuredPeers {
		reached, problem := r.contactResultLocked(p, members)
		if reached {
			continue
		}

		m := Member{Name: p.configText, State: Unreached}
		i := slices.IndexFunc(missing, func(s savedMember) bool { return slices.Contains(p.addrs, s.Addr) })
		if i >= 0 {
			m.Name = missing[i].Name
			m.Addr = missing[i].Addr.String()
		}
		if problem != nil {
			m.Problem = sanitizeForTerminal(problem.Error())
		}

		isListedAsDown := func(o Member) bool { return o.Name == m.Name && o.State != Alive && o.State != Incompatible }
		if !slices.ContainsFunc(members, isListedAsDown) && !slices.ContainsFunc(list, isListedAsDown) {
			list = append(list, m)
		}
	}
	return list
}

// contactResultLocked reports whether any address of a configured peer has been reached. If not, it returns the last
// error, which is nil before the first attempt.
func (r *rejoiner) contactResultLocked(p *configuredPeer, members []Member) (reached bool, problem error) {
	for _, at := range p.addrs {
		isMember := slices.ContainsFunc(members, func(m Member) bool { return m.Addr == at.String() })
		if isMember || r.isSelf(at) {
			return true, nil
		}

		attempt := r.attempts[at]
		if attempt == nil {
			continue
		}
		if !attempt.respondedAt.IsZero() {
			return true, nil
		}
		problem = cmp.Or(attempt.err, problem)
	}
	return false, cmp.Or(problem, p.err)
}
