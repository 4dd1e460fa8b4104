package flood

import (
	"context"
	"errors"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// This file finds out from DNS whether an unknown client looks like a mail server. It looks up the client's PTR name,
// confirms that the name resolves back to the client (FCrDNS), and queries the DNSBLs and DNSWLs.
//
// A spoofed SYN can start a lookup, so the queries are limited where they are sent. They have their own resolver
// client, so that they cannot use up the query slots of the rest of the agent, or make it consider a server
// unreachable.
//
// An attacker can use up these limits. First-time senders then keep the normal priority, and have the attacker's odds.
// Known senders need no lookup, and are not affected.

const (
	queryRate  = 200 // per second
	queryBurst = 2000
	// maxLookups is the number of concurrent lookups. It is below dnsmasq's limit of 150 concurrent queries, so that
	// the mail server's own queries are still answered.
	maxLookups = 128
	// queryTimeout is short, because zones that do not answer would otherwise occupy all lookups. The recursive
	// resolver keeps trying, so a later query finds a slow answer in its cache.
	queryTimeout     = 600 * time.Millisecond
	lookupRetryDelay = 5 * time.Second

	identityTTL         = 10 * time.Minute
	maxCachedIdentities = 1 << 16
	maxPTRNames         = 8
)

// These are the values of the argument urgent of lookups.getAndRefresh.
const (
	urgentLookup   = true
	ordinaryLookup = false
)

var errQueryLimit = errors.New("too many DNS queries for unknown clients")

// A nameKind classifies the reverse DNS name of a client.
type nameKind uint8

const (
	unknownName  nameKind = iota // the lookup has not succeeded
	noServerName                 // the client has no name, an unconfirmed one, or a generic one
	serverName                   // the client has a confirmed name such as mail.example.org
)

// An identity is what DNS says about a client.
type identity struct {
	name       nameKind
	host       string  // the name, if it is a mail server's
	listPoints float64 // positive if DNSBLs list the client, and negative if a DNSWL does
}

type cachedIdentity struct {
	identity
	expiresAt time.Time
}

// lookups looks up clients and caches the results. It is safe for concurrent use.
type lookups struct {
	resolver *resolve.Resolver // nil if there is none
	lists    *dnslist.Engine   // may be nil
	queries  *rate.Limiter
	wg       sync.WaitGroup

	mu      sync.Mutex
	running int
	cache   map[netip.Addr]cachedIdentity
}

// newLookups returns lookups that use a resolver with the given options. The result is usable even if there is an
// error, but it then starts no lookups.
func newLookups(o resolve.Options, lists *dnslist.Engine) (l *lookups, err error) {
	l = &lookups{lists: lists, queries: rate.NewLimiter(queryRate, queryBurst)}

	o.TotalTimeout = 2 * o.Timeout // leaves time for a second server
	o.Concurrency = maxLookups
	o.CacheBytes = 1 << 16 // small, because l.cache holds the results
	o.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		if !l.queries.Allow() { // the resolver opens a socket for each query
			return nil, errQueryLimit
		}
		return new(net.Dialer).DialContext(ctx, network, address)
	}

	l.resolver, err = resolve.New(o)
	return l, err
}

// close waits for the running lookups, whose context must be done.
func (l *lookups) close() {
	l.wg.Wait()
	if l.resolver != nil {
		l.resolver.Close()
	}
}

// cached returns what is known about a client.
func (l *lookups) cached(a netip.Addr) identity {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.cache[a].identity
}

// getAndRefresh returns what is known about a client. If that is outdated and the limits allow it, it also starts a
// lookup, which passes its results to onResult unless that is nil. A part of the limits is reserved for urgent lookups.
func (l *lookups) getAndRefresh(ctx context.Context, addr netip.Addr, urgent bool, onResult func(identity)) identity {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()

	cached := l.cache[addr]
	if now.Before(cached.expiresAt) || !l.canStartLocked(urgent) {
		return cached.identity
	}

	l.running++
	l.storeLocked(addr, cached.identity, now.Add(lookupRetryDelay)) // prevents a second lookup
	l.wg.Go(func() { l.lookUp(ctx, addr, onResult) })
	return cached.identity
}

// canStartLocked reports whether the limits allow another lookup. An ordinary one leaves a quarter of the slots and
// half of the query burst for urgent ones.
func (l *lookups) canStartLocked(urgent bool) bool {
	// Even an urgent lookup leaves the two queries that each running one may need to finish.
	slots := maxLookups
	reservedQueries := 2 * maxLookups
	if !urgent {
		slots = maxLookups * 3 / 4
		reservedQueries = queryBurst / 2
	}
	return l.resolver != nil && l.running < slots && l.queries.Tokens() > float64(reservedQueries)
}

// lookUp looks up a client's name and then its listings. It reports each result at once, so that a slow list does not
// delay a mail server.
func (l *lookups) lookUp(ctx context.Context, addr netip.Addr, onResult func(identity)) {
	report := func(id identity) {
		ttl := identityTTL
		if id.name == unknownName {
			ttl = lookupRetryDelay
		}
		l.mu.Lock()
		l.storeLocked(addr, id, time.Now().Add(ttl))
		l.mu.Unlock()
		if onResult != nil {
			onResult(id)
		}
	}

	id := l.lookUpName(ctx, addr)
	report(id)

	l.mu.Lock()
	l.running-- // the lists have their own limits
	l.mu.Unlock()

	id.listPoints = l.lists.PointsBeforeAccept(ctx, addr)
	if id.listPoints != 0 {
		report(id)
	}
}

// lookUpName finds out whether addr has a confirmed mail server's name. To limit the queries to two, it confirms only
// the first PTR name that looks like a mail server's.
func (l *lookups) lookUpName(ctx context.Context, addr netip.Addr) identity {
	names, _, _, err := l.resolver.LookupPTR(ctx, addr, maxPTRNames)
	if err != nil {
		return identity{name: unknownName}
	}
	i := slices.IndexFunc(names, func(name string) bool { return isMailServerName(name, addr) })
	if i < 0 {
		return identity{name: noServerName}
	}

	// The name is confirmed if it resolves back to the address.
	answer, err := l.resolver.Lookup(ctx, names[i], resolve.RecordType(addr))
	if resolve.Temporary(err) {
		return identity{name: unknownName}
	}
	if slices.Contains(answer.Addrs(), addr) {
		return identity{name: serverName, host: names[i]}
	}
	return identity{name: noServerName}
}

// storeLocked caches an identity. If the cache is full, it evicts an arbitrary one.
func (l *lookups) storeLocked(a netip.Addr, id identity, expiresAt time.Time) {
	if l.cache == nil {
		l.cache = map[netip.Addr]cachedIdentity{}
	}
	for other := range l.cache {
		if len(l.cache) < maxCachedIdentities {
			break
		}
		delete(l.cache, other)
	}
	l.cache[a] = cachedIdentity{id, expiresAt}
}

// expire removes the outdated identities.
func (l *lookups) expire(now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.cache, func(_ netip.Addr, c cachedIdentity) bool { return now.After(c.expiresAt) })
	if len(l.cache) == 0 {
		l.cache = nil // frees the map's memory
	}
}
