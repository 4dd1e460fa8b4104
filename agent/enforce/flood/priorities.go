package flood

import (
	"context"
	"net/netip"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/netkey"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/bpf"
)

// This file gives unknown clients a priority during a flood. Each time that the BPF program drops a client's SYN, the
// agent ranks the client, and the program applies that priority to the retransmission of the SYN:
//
//	highest  it has a mail server's name, a DNSWL lists it, or it has just had mail accepted
//	high     the same, but its network has debts, or its network or domain has no place left in the highest priority
//	normal   nothing is known about it
//	low      it has points for abuse or debts, a DNSBL lists it, or it is otherwise normal and its network has debts
//
// A debt is time for which a client has kept the server waiting without sending mail (see debts.go). Each network and
// each registered domain has only a few places in the highest priority, so that an attacker with one domain cannot
// take all of it.
//
// A priority adds no points. It is renewed with each SYN and expires soon after the last, so it does not outlast an
// unblock.

const (
	// priorityTTL exceeds the time between SYNs in the first half minute of a connection attempt.
	priorityTTL       = 20 * time.Second
	lowPriorityPoints = 40. // score from which a client has the lowest priority

	// A domain or network has one place in the highest priority per placeDivisor processes, and at least minPlaces.
	placeDivisor = 10
	minPlaces    = 2

	// maxUrgentWait is the longest wait after which a retransmission starts an urgent lookup. Spoofed SYNs are rarely
	// retransmitted, and a client that has waited longer has few attempts left.
	maxUrgentWait = 7 * time.Second
)

// A rank is the priority of a source, with the reason for it.
type rank struct {
	priority  bpf.Priority
	reason    string // a clause that explains the priority
	isPenalty bool   // the priority results from the score or from debts, not from DNS
	expiresAt time.Time

	// For the highest priority, these are the network and the registered domain whose places the source takes.
	network, domain string
}

// priorityMap is the subset of [bpf.Shield] that stores priorities.
type priorityMap interface {
	SetPriority(netip.Prefix, bpf.Priority, time.Time) error
	RemovePenalties([]netip.Prefix) error
}

// priorities tracks the clients whose priority is not normal. It is safe for concurrent use.
type priorities struct {
	opts    *Options
	kernel  priorityMap
	lookups *lookups
	debts   debts

	mu         sync.Mutex
	ranks      map[netip.Prefix]rank
	usedPlaces map[string]int // by network or registered domain
}

func newPriorities(o *Options) *priorities {
	lookups, err := newLookups(resolve.Options{
		Servers: o.Resolvers,
		Timeout: queryTimeout,
		OnPanic: func(v any, stack []byte) { o.Panics.Record("DNS answer", v, stack) },
	}, o.Lists)
	if err != nil {
		o.Warnings.Warn("flood priorities",
			"cannot look up unknown clients, so sending servers get no priority in a flood", err)
	}

	return &priorities{
		opts:       o,
		kernel:     o.Shield,
		lookups:    lookups,
		ranks:      map[netip.Prefix]rank{},
		usedPlaces: map[string]int{},
	}
}

// run ranks the waiting clients until ctx is done. The capacity function returns the mail server's process limit.
func (ps *priorities) run(ctx context.Context, capacity func() int) {
	err := ps.opts.Shield.WaitingClients(ctx, func(c bpf.WaitingClient) {
		places := max(minPlaces, capacity()/placeDivisor)
		ps.handle(ctx, c, places)
	})
	if err != nil {
		ps.opts.Warnings.Warn("flood priorities",
			"cannot read the waiting clients, so sending servers get no priority in a flood", err)
	}
}

// handle ranks a client whose SYN was dropped, and again when the results of its lookup arrive. places is the number of
// clients that one network or domain may have in the highest priority.
func (ps *priorities) handle(ctx context.Context, client bpf.WaitingClient, places int) {
	source := sourceOf(client.Source)
	if offence := ps.offenceOf(client.Source); offence != "" {
		ps.set(source, rank{priority: bpf.PriorityLow, reason: offence, isPenalty: true}, places, time.Now())
		return
	}

	setRank := func(id identity) { ps.set(source, ps.rankOf(source, id), places, time.Now()) }
	if client.Scope != bpf.ScopeMX { // DNS would not help, because users connect from the same networks as bots
		setRank(identity{})
		return
	}

	// Use what is already known for the next SYN. If that is outdated, a lookup starts and calls setRank again.
	urgent := client.Waited > 0 && client.Waited <= maxUrgentWait
	setRank(ps.lookups.cached(client.Source))
	ps.lookups.getAndRefresh(ctx, client.Source, urgent, setRank)
}

// offenceOf describes the abuse for which a client has the lowest priority. It returns "" if there is none.
func (ps *priorities) offenceOf(a netip.Addr) string {
	if ps.debts.of(sourceOf(a)).debt >= clientDebtLimit {
		return "it has kept the server waiting without sending mail"
	}

	standing := ps.opts.History.Standing(a, time.Now())
	// Allow for one point of decay, so that a client that has just received exactly lowPriorityPoints counts.
	if standing.Evidence.Score < lowPriorityPoints-1 {
		return ""
	}
	return control.Offence(standing.Cause, standing.Evidence.Reason())
}

// rankOf returns the rank of a source without offences, given what DNS shows about it. It ignores the limit on places.
func (ps *priorities) rankOf(source netip.Prefix, id identity) rank {
	if id.listPoints > 0 {
		return rank{priority: bpf.PriorityLow, reason: "it is listed on a DNSBL"}
	}

	// Look for a sign that the source is legitimate.
	goodSign := ""
	switch {
	case id.name == serverName:
		goodSign = "it has non-generic reverse DNS"
	case id.listPoints < 0:
		goodSign = "it is listed on a DNSWL"
	case !ps.debts.of(source).paidAt.IsZero():
		goodSign = "it has just had mail accepted or logged in"
	}

	// The debts of its network lower its priority by one step.
	network := networkOf(source)
	isNetworkInDebt := ps.debts.of(network).debt >= networkDebtLimit
	switch {
	case goodSign != "" && isNetworkInDebt:
		return rank{priority: bpf.PriorityHigh, reason: goodSign}
	case goodSign != "":
		domain := registeredDomain(id.host) // empty without a mail server's name
		return rank{priority: bpf.PriorityHighest, reason: goodSign, network: network.String(), domain: domain}
	case isNetworkInDebt:
		reason := "its network " + network.String() + " has kept the server waiting without sending mail"
		return rank{priority: bpf.PriorityLow, reason: reason, isPenalty: true}
	}
	return rank{priority: bpf.PriorityNormal}
}

// networkOf returns the IPv4 /24 or IPv6 /48 of a source.
func networkOf(source netip.Prefix) netip.Prefix {
	addr := source.Addr()
	bits := 48
	if addr.Is4() {
		bits = 24
	} else if netkey.IsTranslated(addr) {
		bits = netkey.TranslatedNetworkBits
	}
	return netip.PrefixFrom(addr, bits).Masked()
}

// set replaces the rank of a source, here and in the BPF map. It lowers the highest priority to high if the source's
// network or domain has already used the given number of places.
func (ps *priorities) set(source netip.Prefix, r rank, places int, now time.Time) {
	ps.mu.Lock()
	defer ps.mu.Unlock()

	if r.priority == bpf.PriorityNormal {
		// The normal priority is not stored. It ends a penalty, but a rank from DNS stays, because that may belong to
		// another address in the same IPv6 /64.
		if ps.ranks[source].isPenalty {
			ps.removeLocked(source, now)
		}
		return
	}

	// Free the source's own places first, so that renewing a rank does not need a second one.
	ps.countPlacesLocked(ps.ranks[source], -1)
	usedPlaces := max(ps.usedPlaces[r.network], ps.usedPlaces[r.domain])
	if r.priority == bpf.PriorityHighest && usedPlaces >= places {
		r = rank{priority: bpf.PriorityHigh, reason: r.reason}
	}

	r.expiresAt = now.Add(priorityTTL)
	if err := ps.kernel.SetPriority(source, r.priority, r.expiresAt); err != nil {
		ps.logError(err, now)
		delete(ps.ranks, source)
		return
	}
	ps.ranks[source] = r
	ps.countPlacesLocked(r, 1)
}

// removeLocked removes the rank of a source, which must have one.
func (ps *priorities) removeLocked(p netip.Prefix, now time.Time) {
	ps.countPlacesLocked(ps.ranks[p], -1)
	delete(ps.ranks, p)
	if err := ps.kernel.RemovePenalties([]netip.Prefix{p}); err != nil {
		ps.logError(err, now)
	}
}

// countPlacesLocked adds change to the used places of the network and the domain of a rank.
func (ps *priorities) countPlacesLocked(r rank, change int) {
	for _, owner := range []string{r.network, r.domain} {
		ps.usedPlaces[owner] += change
		if owner == "" || ps.usedPlaces[owner] == 0 {
			delete(ps.usedPlaces, owner)
		}
	}
}

func (ps *priorities) logError(err error, now time.Time) {
	if ps.opts.Warnings.ShouldLog("flood priorities", time.Minute, now) {
		ps.opts.Log.Warn("cannot set the priority of a client; it is admitted like other unknown clients", "error", err)
	}
}

// expire removes the expired ranks and lookup results.
func (ps *priorities) expire(now time.Time) {
	ps.lookups.expire(now)
	ps.debts.expire(now)

	ps.mu.Lock()
	defer ps.mu.Unlock()
	for p, r := range ps.ranks {
		if !now.Before(r.expiresAt) {
			ps.removeLocked(p, now)
		}
	}
}

// of returns the rank that the BPF program applies to a source.
func (ps *priorities) of(source netip.Prefix, now time.Time) rank {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if r := ps.ranks[source]; now.Before(r.expiresAt) {
		return r
	}
	return rank{priority: bpf.PriorityNormal}
}

// explain returns the rank that a client would get at its next SYN, as far as that is known without a lookup.
func (ps *priorities) explain(a netip.Addr) rank {
	if offence := ps.offenceOf(a); offence != "" {
		return rank{priority: bpf.PriorityLow, reason: offence}
	}
	return ps.rankOf(sourceOf(a), ps.lookups.cached(a))
}

// countLow returns the number of sources that have the lowest priority.
func (ps *priorities) countLow() (n int) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for _, r := range ps.ranks {
		if r.priority == bpf.PriorityLow {
			n++
		}
	}
	return n
}
