package gossip

import (
	"cmp"
	"context"
	"fmt"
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
	// aliasRetryInterval is the time between join attempts for an alias. That is a configured address that responds
	// but is not in the member list, because the member there advertises another of its addresses.
	aliasRetryInterval = time.Minute
	maxAddrsPerName    = 64 // limit on the addresses used from one peer's host name
	maxConcurrentJoins = 16 // limit on concurrent join attempts
)

// rejoiner holds the cluster together where memberlist does not. To join a node means to connect to it and exchange
// member lists, after which each of the two knows all members of the other. The rejoiner joins:
//
//   - Missing peers, until they respond. These are members that failed or left, and configured peers that are not
//     members. memberlist forgets such nodes, so the two halves of a cluster would otherwise never reconnect after a
//     long partition, and a restarted node would depend on its configured peers.
//   - Unsynced members. These are alive, but have restarted before their failure was detected, or have another member
//     list than this node. memberlist gossips each change only a limited number of times. A node that misses one would
//     not learn of it until the next periodic exchange, which takes up to three minutes in a cluster of 50 nodes.
type rejoiner struct {
	interval    time.Duration // time between rounds of join attempts
	defaultPort uint16        // port for peers configured without one
	isSelf      func(netip.AddrPort) bool
	lookupHost  func(ctx context.Context, host string) ([]netip.Addr, error)
	join        func(peer string, at netip.AddrPort) error
	ping        func(peer string, at netip.AddrPort) error // returns nil if the node at the address has this name
	identify    func(at netip.AddrPort) (identity, error)
	clearedAt   func() map[string]time.Time
	members     *memberTable
	session     sessionID      // this node's session
	advertised  netip.AddrPort // this node's address if it comes from Options.Advertise, or else the zero value

	wg           sync.WaitGroup
	joinSlots    chan struct{} // semaphore for maxConcurrentJoins
	resyncSignal chan struct{} // signals that a live member must be contacted
	peersSignal  chan struct{} // signals that the configured peers have changed

	firstRoundDone chan struct{} // closed when all attempts of the first round have ended
	resolvedAtOpen bool          // Open has looked up the peers' names, so the first round need not wait for DNS again

	mu              sync.Mutex
	configuredPeers []*configuredPeer
	peersChangedAt  time.Time
	listedBy        map[string]string // savedMember.ListedBy, by the name of the member
	attempts        map[netip.AddrPort]joinAttempt
}

// joinAttempt is the state of the last attempt to join an address.
type joinAttempt struct {
	inProgress bool
	endedAt    time.Time
	aliasOf    string // name of the member that responded, if the address is an alias
	err        error
}

// run contacts missing peers immediately and then periodically, until ctx is done.
func (r *rejoiner) run(ctx context.Context) {
	defer r.wg.Wait()

	const firstRound, laterRound = true, false
	firstAttempts := r.joinMissingPeers(ctx, firstRound)
	r.wg.Go(func() {
		firstAttempts.Wait()
		close(r.firstRoundDone)
	})

	// The interval between rounds starts short and doubles, since the other nodes may also be starting.
	wait := min(time.Second, r.interval)
	nextRound := time.After(withJitter(wait))
	for {
		select {
		case <-ctx.Done():
			return
		case <-r.resyncSignal:
			r.joinUnsyncedMembers(ctx)
		case <-r.peersSignal:
			r.joinMissingPeers(ctx, laterRound)
		case <-nextRound:
			r.joinMissingPeers(ctx, laterRound)
			wait = min(2*wait, r.interval)
			nextRound = time.After(withJitter(wait))
		}
	}
}

// withJitter returns a random duration between 80% and 120% of d.
func withJitter(d time.Duration) time.Duration { return d*4/5 + rand.N(d*2/5+1) }

// joinMissingPeers runs one round: it updates the list of missing peers, and starts an attempt to join each of them.
// It returns the attempts that it has started.
func (r *rejoiner) joinMissingPeers(ctx context.Context, firstRound bool) *sync.WaitGroup {
	// All nodes learn through gossip at about the same time that a member has restarted. To spread out their join
	// attempts, each node waits for this periodic call instead of contacting the member at once.
	r.joinUnsyncedMembers(ctx)

	if !firstRound || !r.resolvedAtOpen {
		r.resolveNames(ctx)
	}
	r.members.expireMissing()
	r.forgetUnlisted()
	configured := r.configuredAddrs()

	// Once all configured peers are reached, the members that were removed before this node started are not needed.
	members := r.members.snapshot()
	live := slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return m.State == Failed || m.State == Left })
	if len(r.unreachedPeers(live)) == 0 {
		r.members.forgetRemoved(configured)
	}

	targets := r.joinTargets(firstRound)
	r.mu.Lock()
	defer r.mu.Unlock()

	// Forget the attempts that are of no more use. Those for configured peers are kept for unreachedPeers.
	for at, attempt := range r.attempts {
		if !attempt.inProgress && !hasTarget(targets, at) && !slices.Contains(configured, at) {
			delete(r.attempts, at)
		}
	}

	var started sync.WaitGroup
	for _, target := range targets {
		attempt := r.attempts[target.at]
		// An address is no longer an alias if its member has been renamed or replaced.
		isAlias := slices.ContainsFunc(members, func(m Member) bool { return m.Name == attempt.aliasOf })
		isRecentAlias := isAlias && time.Since(attempt.endedAt) < aliasRetryInterval
		if attempt.inProgress || isRecentAlias {
			continue
		}
		attempt.inProgress = true
		r.attempts[target.at] = attempt
		started.Go(func() { r.attemptJoin(ctx, target) })
	}
	r.wg.Go(started.Wait)
	return &started
}

// scheduleResync wakes the rejoiner so that it contacts the unsynced members immediately.
func (r *rejoiner) scheduleResync() { notify(r.resyncSignal) }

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

func (t joinTarget) isConfigured() bool { return t.name == "" }

func hasTarget(list []joinTarget, at netip.AddrPort) bool {
	return slices.ContainsFunc(list, func(t joinTarget) bool { return t.at == at })
}

// isMissing reports whether an address belongs to neither this node nor a live member.
func (r *rejoiner) isMissing(at netip.AddrPort) bool {
	return !r.isSelf(at) && !r.members.isAliveAt(at)
}

// joinTargets returns the addresses of the configured peers and missing members, except those of live members.
//
// The first round omits the members that had left before this node started. Such a member may have been stopped, or
// removed from the cluster for good, and this node cannot tell which. It is only needed if the configured peers do not
// respond. The first round tries those, and if all of them are reached, joinMissingPeers forgets the member.
func (r *rejoiner) joinTargets(firstRound bool) (list []joinTarget) {
	add := func(name string, at netip.AddrPort) {
		if r.isMissing(at) && !hasTarget(list, at) {
			list = append(list, joinTarget{name, at})
		}
	}

	for _, at := range r.configuredAddrs() {
		// Options.Advertise may have been copied from the peer. This node would then take that peer for itself, and
		// might never join the cluster.
		if at == r.advertised && !hasTarget(list, at) {
			list = append(list, joinTarget{at: at})
		}
		add("", at)
	}
	for _, m := range r.members.missing() {
		if firstRound && m.Left {
			continue
		}
		add(m.Name, m.Addr)
	}
	return list
}

// attemptJoin contacts a target and records the result.
func (r *rejoiner) attemptJoin(ctx context.Context, target joinTarget) {
	var result joinAttempt
	switch {
	case !target.isConfigured():
		result.err = r.joinMember(ctx, target)
	case target.at == r.advertised:
		result.aliasOf, result.err = r.joinUnlessSelf(ctx, target.at)
	default:
		result.aliasOf, result.err = r.joinConfigured(ctx, target.at)
	}
	result.endedAt = time.Now()

	r.mu.Lock()
	defer r.mu.Unlock()
	r.attempts[target.at] = result
}

// joinMember joins a missing member. Its address may have been assigned to a node of another cluster, which may even
// have the same key, so the node there must first respond to the member's name.
func (r *rejoiner) joinMember(ctx context.Context, target joinTarget) error {
	if err := r.ping(target.name, target.at); err != nil {
		return err
	}
	return r.joinWithLimit(ctx, target.name, target.at)
}

// joinUnlessSelf joins the node at an address, unless that is this node. It returns the name of the node.
func (r *rejoiner) joinUnlessSelf(ctx context.Context, at netip.AddrPort) (name string, err error) {
	node, err := r.identify(at)
	if err != nil || node.session == r.session {
		return node.name, err
	}
	return node.name, r.joinWithLimit(ctx, node.name, at)
}

// joinConfigured joins a configured peer. If the address is an alias, it returns the name of the member.
func (r *rejoiner) joinConfigured(ctx context.Context, at netip.AddrPort) (aliasOf string, err error) {
	const anyName = "peer" // the name is unknown, and memberlist accepts any
	if err := r.joinWithLimit(ctx, anyName, at); err != nil {
		return "", err
	}
	if r.members.isAliveAt(at) {
		return "", nil
	}

	node, err := r.identify(at)
	if err != nil {
		return "", err
	}

	// Two nodes with the same name and the same advertised address appear as one member, and conflict.go does not
	// notice them. Only one of them receives that member's messages.
	other, err := r.identify(node.addr)
	if err == nil && other.name == node.name && other.session != node.session {
		return "", fmt.Errorf("it uses the name and the address of %s at %s; correct its cluster settings",
			other.name, node.addr)
	}
	return node.name, nil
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

// resolveNames looks up the configured host names concurrently. A name is looked up on every call while one of its
// addresses does not belong to a live member, after a member has joined or gone down, and otherwise once per
// resolveInterval.
func (r *rejoiner) resolveNames(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()

	var wg sync.WaitGroup
	defer wg.Wait() // runs after the unlock below, since resolve needs the lock

	members := r.members.snapshot()
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range r.configuredPeers {
		if p.isIP {
			continue
		}
		missing := len(p.addrs) == 0 || slices.ContainsFunc(p.addrs, r.isMissing)
		hasChanged := slices.ContainsFunc(members, func(m Member) bool { return m.Since.After(p.resolvedAt) })
		if !missing && !hasChanged && time.Since(p.resolvedAt) < resolveInterval {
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
	p.resolveErr = err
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

// lastProblem returns the error of the last attempt to contact an address, or "".
func (r *rejoiner) lastProblem(addr string) string {
	at, _ := netip.ParseAddrPort(addr) // an invalid address has no attempt

	r.mu.Lock()
	defer r.mu.Unlock()
	if err := r.attempts[at].err; err != nil {
		return sanitizeForTerminal(err.Error())
	}
	return ""
}

// unreachedPeers lists the configured peers that are not among the members, by their config entries and with the last
// error.
func (r *rejoiner) unreachedPeers(members []Member) (unreached []Member) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for _, p := range r.configuredPeers {
		reached, problem := r.contactResultLocked(p, members)
		if reached {
			continue
		}

		entry := Member{Name: p.configText, State: Unreached}
		if problem != nil {
			entry.Problem = sanitizeForTerminal(problem.Error())
		}

		// Omit a peer that is already listed, as a member that is down or through another entry of the config.
		isListedAsDown := func(m Member) bool {
			return m.Name == entry.Name && m.State != Alive && m.State != Incompatible
		}
		if !slices.ContainsFunc(members, isListedAsDown) && !slices.ContainsFunc(unreached, isListedAsDown) {
			unreached = append(unreached, entry)
		}
	}
	return unreached
}

// contactResultLocked reports whether any address of a configured peer has been reached. If not, it returns the last
// error, which is nil before the first attempt.
func (r *rejoiner) contactResultLocked(p *configuredPeer, members []Member) (reached bool, problem error) {
	for _, at := range p.addrs {
		attempt := r.attempts[at]
		isAtAddr := func(m Member) bool { return m.Addr == at.String() || m.Name == attempt.aliasOf }
		if r.isSelf(at) || slices.ContainsFunc(members, isAtAddr) {
			return true, nil
		}
		problem = cmp.Or(attempt.err, problem)
	}
	return false, cmp.Or(problem, p.resolveErr)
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
