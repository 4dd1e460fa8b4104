package web

import (
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// This file identifies and rate-limits the visitors of the page for blocked senders.
//
// A visitor is identified by the address in X-Forwarded-For. If the reverse proxy is misconfigured and does not set
// that header, an attacker can claim any address, and legitimate visitors have none. The limits must not let such an
// attacker lock everyone out, so there are two consequences:
//
//   - A request is rejected only if the limit of its own address or small network is reached.
//   - If the limit of a larger network or of all visitors is reached, or the request has no address, it gets reduced
//     service: it waits for its turn to query the agent, and the visitor's address is not looked up.

// A publicVisitor is the origin of a request.
type publicVisitor struct {
	addr    netip.Addr // address from X-Forwarded-For; zero if there is none
	trusted bool       // whether the request came from the reverse proxy, rather than from another local user
}

// visitorOf returns the origin of r. It logs a warning if the reverse proxy has not set X-Forwarded-For.
func (s *SenderServer) visitorOf(r *http.Request) publicVisitor {
	uid, isUnixSocket := peerUID(r)
	v := publicVisitor{addr: forwardedFor(r), trusted: isUnixSocket && slices.Contains(s.ProxyUIDs, uid)}

	if v.trusted && !v.addr.IsValid() {
		// Warn once in each hour.
		hour := s.now().Unix() / 3600
		if s.lastHeaderWarnHour.Swap(hour) != hour {
			s.Log.Warn("the reverse proxy does not set X-Forwarded-For, so visitors can forge their IP address",
				"hint", "see `mxshieldctl manual web`")
		}
	}
	return v
}

// forwardedFor returns the client address from X-Forwarded-For. It uses the last entry, which the reverse proxy itself
// added.
func forwardedFor(r *http.Request) netip.Addr {
	entries := strings.Join(r.Header.Values("X-Forwarded-For"), ",")
	last := entries[strings.LastIndexByte(entries, ',')+1:]
	addr, _ := netip.ParseAddr(strings.TrimSpace(last))
	return addr.Unmap().WithZone("")
}

// requestKind is a kind of request with its own rate limits.
type requestKind uint8

const (
	landingView  requestKind = iota // a view of the landing page
	pastedBounce                    // a bounce that a visitor submits there
	tokenLookup                     // a request for the link to a block, whose token may be valid or not
	linkView                        // a view of the page for a valid token
)

// maxRequests is the number of requests of each kind that one client may send in a minute.
var maxRequests = [...]int{landingView: 30, pastedBounce: 5, tokenLookup: 30, linkView: 30}

// admission is the decision of a rateLimiter.
type admission uint8

const (
	admitted  admission = iota
	reduced             // the visitor has no address, or a limit that it shares with many others is reached
	overLimit           // the visitor's own limit, or that of its /24 or /48, is reached
)

// limitLevels lists the prefixes whose requests are counted together, from the narrowest to the widest. For example,
// one IPv4 address may paste 5 bounces in a minute, and its /24 may paste 20.
var limitLevels = [...]struct {
	bits4, bits6 int       // prefix lengths for IPv4 and IPv6
	factor       int       // the limit as a multiple of maxRequests
	exceeded     admission // the decision once the limit is reached
}{
	{32, 64, 1, overLimit},
	{24, 48, 4, overLimit},
	{16, 32, 10, reduced},
	{-1, -1, 40, reduced}, // all visitors: an invalid length yields the zero Prefix for every address
}

// maxReducedCounters bounds the memory for requests with reduced service, which can come from any number of addresses.
// The value was chosen.
const maxReducedCounters = 20_000

// rateLimiter counts the requests that were served in the current minute.
type rateLimiter struct {
	mu     sync.Mutex       // guards the fields below
	minute int64            // Unix time, in minutes, to which the counts belong
	counts map[limitKey]int // admitted requests; the limit for all visitors bounds its size

	// reducedCounts has the requests with reduced service. It is emptied when it is full, because a new visitor would
	// otherwise be locked out or have no limit.
	reducedCounts map[limitKey]int
}

type limitKey struct {
	kind    requestKind
	trusted bool // keeps other local users from using up the limits of the reverse proxy's visitors
	prefix  netip.Prefix
}

// admit decides on a request, and counts it unless it is over the limit.
func (l *rateLimiter) admit(kind requestKind, v publicVisitor, now time.Time) admission {
	if !v.addr.IsValid() {
		return reduced
	}

	// All visitors behind NAT64 share one /64, so count each by its IPv4 address.
	if block.SourceOf(v.addr, block.SourceBits6).IsSingleIP() {
		b := v.addr.As16()
		v.addr = netip.AddrFrom4([4]byte(b[12:]))
	}

	l.mu.Lock()
	defer l.mu.Unlock()

	if minute := now.Unix() / 60; minute != l.minute || l.counts == nil {
		l.minute = minute
		l.counts = map[limitKey]int{}
		l.reducedCounts = map[limitKey]int{}
	}
	if len(l.reducedCounts) >= maxReducedCounters {
		clear(l.reducedCounts)
	}

	// Check all levels before counting, so that a rejected request uses up no limit.
	var keys [len(limitLevels)]limitKey
	for i, level := range limitLevels {
		bits := level.bits6
		if v.addr.Is4() {
			bits = level.bits4
		}
		prefix, _ := v.addr.Prefix(bits)
		keys[i] = limitKey{kind, v.trusted, prefix}
		if l.counts[keys[i]]+l.reducedCounts[keys[i]] < level.factor*maxRequests[kind] {
			continue
		}

		// A request with reduced service still counts toward the narrower limits.
		if level.exceeded == reduced {
			for _, key := range keys[:i] {
				l.reducedCounts[key]++
			}
		}
		return level.exceeded
	}

	for _, key := range keys {
		l.counts[key]++
	}
	return admitted
}
