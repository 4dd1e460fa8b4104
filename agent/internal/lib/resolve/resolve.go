// Package resolve is the agent's DNS stub resolver. It queries recursive servers and caches the answers. It does not
// use search lists or validate DNSSEC.
//
//	r, err := resolve.New(resolve.Options{})
//	defer r.Close()
//	ans, err := r.Lookup(ctx, "2.0.0.127.bl.example.net", dns.TypeA)
//
// An Answer holds the records, or reports that the name (NXDOMAIN) or the type does not exist. Every other outcome is
// an *Error. All errors except BadName are temporary and imply nothing about the name.
//
//   - The servers come from the config or from resolv.conf(5), which is reloaded when it changes. A server that times
//     out or refuses queries is tried last for 1 s, doubling up to 1 min.
//   - To resist spoofing, each query uses its own socket with a random port, a random ID and optionally random case in
//     the name (0x20). Mismatched and malformed datagrams are ignored while the query waits for the real response.
//   - EDNS0 is used with 1232 bytes (DNS flag day 2020), unless the server does not support it (RFC 6891, section 7).
//     Truncated answers are fetched again over TCP, up to 16 KiB.
//   - Concurrent lookups of the same name and type share one query. At most Concurrency queries are in flight.
//   - Answers are cached for their TTL, clamped to MinTTL and MaxTTL. Negative answers are cached according to RFC
//     2308, up to NegativeTTL, and failures for 5 s (RFC 9520). The cache size is limited in bytes.
//
// New starts no goroutine. Lookup starts one for each query, and Close waits for them. All methods are safe for
// concurrent use.
package resolve

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"runtime/debug"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"
)

// Options configures a Resolver. Zero values select the defaults.
type Options struct {
	Servers      []netip.AddrPort // DNS servers to query; default: those in ResolvConf
	ResolvConf   string           // path of resolv.conf; default /etc/resolv.conf
	Timeout      time.Duration    // time limit for one query to one server; default 2 s
	TotalTimeout time.Duration    // time limit for a lookup with all its attempts; default 8 s
	Concurrency  int              // maximum queries in flight; default 128
	CacheBytes   int              // approximate cache size; default 16 MiB
	MinTTL       time.Duration    // minimum time for which an answer is cached; default 1 min
	MaxTTL       time.Duration    // maximum time for which an answer is cached; default 1 h
	NegativeTTL  time.Duration    // maximum TTL of a negative answer; default 1 h
	MixCase      bool             // randomize the case of the query name and require it in the response (0x20)
	Now          func() time.Time // clock; default time.Now
	// OnPanic is called if a query panics in this package or a dependency. The lookup then fails as Malformed. If
	// OnPanic is nil, the panic is not recovered.
	OnPanic func(value any, stack []byte)
	// Dial opens a connected UDP or TCP socket, for example in another network namespace. The default is a net.Dialer.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
}

// Limits for responses and for the resolver's configuration.
const (
	ednsSize          = 1232
	maxTCPSize        = 16 << 10 // maximum size of a TCP response in bytes
	maxRecords        = 256      // maximum number of records per section of a response
	maxCNAMEChain     = 8        // maximum number of CNAMEs in one chain
	maxStrayDatagrams = 64       // maximum number of mismatched or malformed datagrams ignored per query
	maxServers        = 8
	failureTTL        = 5 * time.Second
	confCheckInterval = 5 * time.Second // how often resolv.conf is checked for changes
)

// Answer is the result of a lookup. Records is shared with the cache and must not be modified.
type Answer struct {
	Records       []dns.RR      // records of the requested type, after following CNAMEs
	NXDomain      bool          // the name, or the target of its CNAME chain, does not exist
	NoData        bool          // the name exists but has no record of this type
	TTL           time.Duration // time for which the answer remains cached
	Cached        bool
	QueryDuration time.Duration // duration of the query; 0 if cached
}

// Kind classifies the failure of a lookup.
type Kind uint8

// Values of Kind. All except BadName are temporary.
const (
	Timeout       Kind = iota + 1 // no response arrived in time
	Network                       // the query could not be sent, or the connection broke
	ServFail                      // the server returned SERVFAIL (RFC 1035 rcode 2)
	Refused                       // the server returned REFUSED (rcode 5)
	Rcode                         // the server returned an error rcode other than SERVFAIL or REFUSED
	Truncated                     // the UDP response was truncated and the TCP retry failed
	Mismatch                      // all responses had the wrong ID or question: spoofing or a broken server
	Malformed                     // the response is unparsable or inconsistent
	TooLarge                      // the response exceeds 16 KiB or 256 records
	BadCNAMEChain                 // the CNAME chain loops or has more than 8 links
	Lame                          // the server returned a referral instead of recursing
	BadName                       // the name is not a valid domain name
	Stopped                       // the caller canceled the lookup, or the resolver was closed
	NoServer                      // no server is configured
)

var kindMessages = [...]string{
	Timeout: "query timed out", Network: "server unreachable", ServFail: "SERVFAIL", Refused: "REFUSED", Rcode: "server returned an error",
	Truncated: "response truncated and TCP retry failed", Mismatch: "response does not match the query (possibly spoofed)", Malformed: "malformed response",
	TooLarge: "response too large", BadCNAMEChain: "CNAME chain loops or is too long", Lame: "server is not recursive (returned a referral)",
	BadName: "invalid domain name", Stopped: "query canceled", NoServer: "no DNS server configured",
}

func (k Kind) String() string {
	if int(k) < len(kindMessages) && k > 0 {
		return kindMessages[k]
	}
	return fmt.Sprintf("kind %d", uint8(k))
}

// Error describes a failed lookup.
type Error struct {
	Kind   Kind
	Name   string // query name; may contain a DNSBL access key, which the Redacted method omits
	Type   uint16
	Server netip.AddrPort // last server queried; invalid if there was none
	Err    error          // underlying error or nil; never contains the query name
}

// Redacted returns the error message without the query name.
func (e *Error) Redacted() string {
	s := e.Kind.String()
	if e.Server.IsValid() {
		s += " (" + e.Server.String() + ")"
	}
	if e.Err != nil {
		s += ": " + e.Err.Error()
	}
	return s
}

func (e *Error) Error() string {
	return fmt.Sprintf("cannot look up %s %q: %s", dns.Type(e.Type), e.Name, e.Redacted())
}

func (e *Error) Unwrap() error { return e.Err }

// Temporary reports whether a later lookup may succeed. A temporary error implies nothing about the name.
func (e *Error) Temporary() bool { return e.Kind != BadName }

// HintText returns troubleshooting advice for the operator, or "".
func (e *Error) HintText() string {
	switch e.Kind {
	case Timeout, Network, NoServer:
		return "check that the resolver in dns.resolvers (or /etc/resolv.conf) is running and reachable"
	case Refused, Lame:
		return "allow recursive queries from this host on the resolver (allow-recursion, access-control)"
	case Truncated:
		return "open TCP port 53 to the resolver"
	}
	return ""
}

// ErrBusy is wrapped in an Error of kind Stopped if the query was never sent because too many were in flight.
var ErrBusy = errors.New("too many queries in flight")

// Temporary reports whether err is a temporary lookup error.
func Temporary(err error) bool {
	var e *Error
	return errors.As(err, &e) && e.Temporary()
}

// Resolver is a caching DNS stub resolver. Create it with New.
type Resolver struct {
	opts   Options
	ctx    context.Context // canceled by Close, which aborts all queries in flight
	cancel context.CancelFunc
	slots  chan struct{}
	wg     sync.WaitGroup

	mu           sync.Mutex
	closed       bool
	servers      []*server
	lastResponse time.Time // time of the last response from any server, initially the creation time
	conf         confState
	inflight     map[question]*inflightQuery
	cache        cache
	cacheHits    uint64
	queries      uint64
	failures     [NoServer + 1]uint64
}

type question struct {
	name  string // query name in lower case, with the trailing dot
	qtype uint16
}

type inflightQuery struct {
	done   chan struct{}
	answer Answer
	err    error
}

// New returns a Resolver. If o has no servers, it uses those in resolv.conf. If that file does not exist, it uses
// 127.0.0.1, as resolv.conf(5) specifies.
func New(o Options) (*Resolver, error) {
	def := func(d *time.Duration, v time.Duration) {
		if *d <= 0 {
			*d = v
		}
	}
	def(&o.Timeout, 2*time.Second)
	def(&o.TotalTimeout, 8*time.Second)
	def(&o.MinTTL, time.Minute)
	def(&o.MaxTTL, time.Hour)
	def(&o.NegativeTTL, time.Hour)
	o.Concurrency = cmp.Or(max(o.Concurrency, 0), 128)
	o.CacheBytes = cmp.Or(max(o.CacheBytes, 0), 16<<20)
	o.ResolvConf = cmp.Or(o.ResolvConf, ConfPath)
	if o.Dial == nil {
		o.Dial = (&net.Dialer{}).DialContext
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	if len(o.Servers) > maxServers {
		return nil, fmt.Errorf("too many DNS servers: %d (maximum %d)", len(o.Servers), maxServers)
	}
	for _, s := range o.Servers {
		if !s.IsValid() || s.Port() == 0 || s.Addr().IsUnspecified() {
			return nil, fmt.Errorf("invalid DNS server %s: expected an IP address and port", s)
		}
	}
	r := &Resolver{
		opts:         o,
		slots:        make(chan struct{}, o.Concurrency),
		inflight:     map[question]*inflightQuery{},
		cache:        newCache(o.CacheBytes),
		lastResponse: o.Now(),
	}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	r.setServersLocked(o.Servers)
	r.reloadConfLocked(o.Now())
	return r, nil
}

// Close cancels all queries and waits for them to finish. Later lookups fail with Stopped.
func (r *Resolver) Close() {
	r.mu.Lock()
	r.closed = true
	r.mu.Unlock()
	r.cancel()
	r.wg.Wait()
}

// Lookup returns the records of the given name and type. The trailing dot is optional, and no search list is applied.
// If ctx is done first, Lookup returns, but the query continues and its answer is cached.
func (r *Resolver) Lookup(ctx context.Context, name string, qtype uint16) (Answer, error) {
	return r.lookup(ctx, name, qtype, false)
}

// Fresh is like Lookup but ignores cached answers. It caches the new answer.
func (r *Resolver) Fresh(ctx context.Context, name string, qtype uint16) (Answer, error) {
	return r.lookup(ctx, name, qtype, true)
}

func (r *Resolver) lookup(ctx context.Context, name string, qtype uint16, fresh bool) (Answer, error) {
	q := question{strings.ToLower(dns.Fqdn(name)), qtype}
	if _, ok := dns.IsDomainName(q.name); !ok || len(name) == 0 || len(q.name) > 1000 || q.name == "." {
		return Answer{}, &Error{Kind: BadName, Name: truncateName(name), Type: qtype}
	}
	// Names over 253 octets cannot be packed. Check this in wire format, because escapes such as \065 make the text
	// form longer.
	if n, err := dns.PackDomainName(q.name, make([]byte, 256), 0, nil, false); err != nil || n > 255 {
		return Answer{}, &Error{Kind: BadName, Name: truncateName(name), Type: qtype}
	}
	stopped := func(err error) error { return &Error{Kind: Stopped, Name: name, Type: qtype, Err: err} }
	f, ans, err := r.joinOrStartQuery(q, fresh, false)
	if f == nil && (err != nil || ans != nil) {
		return deref(ans), err
	}
	if f == nil {
		select {
		case r.slots <- struct{}{}:
		case <-ctx.Done():
			return Answer{}, stopped(ErrBusy)
		case <-r.ctx.Done():
			return Answer{}, stopped(nil)
		}
		// Another caller may have started the same query while this one waited for the concurrency limit.
		if f, ans, err = r.joinOrStartQuery(q, fresh, true); f == nil {
			if ans == nil && err == nil {
				err = stopped(nil)
			}
			return deref(ans), err
		}
	}
	select {
	case <-f.done:
		return f.answer, f.err
	case <-ctx.Done():
		return Answer{}, stopped(ctx.Err())
	}
}

func deref(a *Answer) Answer {
	if a == nil {
		return Answer{}
	}
	return *a
}

func truncateName(s string) string { return s[:min(len(s), 300)] }

// joinOrStartQuery returns a cached result or the in-flight query to wait for. It starts a new query only if hasSlot is
// true, which means that the caller has acquired the r.slots semaphore. If no new query is needed, it releases the
// semaphore.
func (r *Resolver) joinOrStartQuery(q question, fresh, hasSlot bool) (*inflightQuery, *Answer, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.opts.Now()
	releaseSlot := func() {
		if hasSlot {
			<-r.slots
		}
	}
	if r.closed {
		releaseSlot()
		return nil, nil, &Error{Kind: Stopped, Name: q.name, Type: q.qtype}
	}
	if f := r.inflight[q]; f != nil {
		releaseSlot()
		return f, nil, nil
	}
	if !fresh {
		if e := r.cache.get(q, now); e != nil {
			r.cacheHits++
			releaseSlot()
			if e.err != nil {
				return nil, nil, e.err
			}
			a := e.answer
			a.TTL = e.expires.Sub(now)
			a.Cached = true
			a.QueryDuration = 0
			return nil, &a, nil
		}
	}
	if !hasSlot {
		return nil, nil, nil
	}
	r.reloadConfLocked(now)
	f := &inflightQuery{done: make(chan struct{})}
	r.inflight[q] = f
	order := r.serverOrderLocked(now)
	r.wg.Go(func() {
		ctx, cancel := context.WithTimeout(r.ctx, r.opts.TotalTimeout)
		f.answer, f.err = r.queryWithRecover(ctx, q, order)
		cancel()
		<-r.slots
		r.finishQuery(q, f)
	})
	return f, nil, nil
}

// queryWithRecover calls queryServers and converts a panic to an error.
func (r *Resolver) queryWithRecover(ctx context.Context, q question, order []*server) (ans Answer, err error) {
	if r.opts.OnPanic != nil {
		defer func() {
			if v := recover(); v != nil {
				r.opts.OnPanic(v, debug.Stack())
				ans = Answer{}
				err = &Error{Kind: Malformed, Name: q.name, Type: q.qtype}
			}
		}()
	}
	return r.queryServers(ctx, q, order)
}

// finishQuery caches the result of a query and wakes the callers that wait for it.
func (r *Resolver) finishQuery(q question, f *inflightQuery) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.inflight, q)
	now := r.opts.Now()
	var e *Error
	switch {
	case f.err == nil:
		r.cache.put(q, f.answer, nil, now, f.answer.TTL)
	case errors.As(f.err, &e):
		r.failures[e.Kind]++
		if e.Kind != Stopped {
			r.cache.put(q, Answer{}, e, now, failureTTL)
		}
	}
	close(f.done)
}

// clampTTL converts a TTL in seconds to a duration within the configured limits.
func (r *Resolver) clampTTL(seconds uint32, negative bool) time.Duration {
	limit := r.opts.MaxTTL
	if negative {
		limit = r.opts.NegativeTTL
	}
	if seconds > math.MaxInt32 { // RFC 2181 section 8: a TTL with the top bit set is treated as zero
		seconds = 0
	}
	return max(r.opts.MinTTL, min(limit, time.Duration(seconds)*time.Second))
}

// Status holds the resolver's statistics for display.
type Status struct {
	Servers    []ServerStatus    `json:"servers"`
	Queries    uint64            `json:"queries"` // queries sent, including retries
	Hits       uint64            `json:"hits"`    // lookups answered from the cache
	InFlight   int               `json:"in_flight"`
	Cached     int               `json:"cached"` // number of cache entries
	CacheBytes int               `json:"cache_bytes"`
	Failures   map[string]uint64 `json:"failures"` // failed lookups, indexed by Kind.String
	Problem    string            `json:"problem,omitempty"`
}

// ServerStatus holds the statistics of one DNS server.
type ServerStatus struct {
	Server        netip.AddrPort `json:"server"`
	Queries       uint64         `json:"queries"`
	Failures      uint64         `json:"failures"`
	Down          bool           `json:"down"`            // the server failed recently and is tried after all others
	FailureReason string         `json:"why,omitempty"`   // reason for the last failure
	LatencyMillis float64        `json:"ms"`              // smoothed response time
	LastFailure   time.Time      `json:"since,omitempty"` // time of the last failure
}

// Status returns the statistics of the servers and the cache.
func (r *Resolver) Status() Status {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.opts.Now()
	s := Status{
		Queries:    r.queries,
		Hits:       r.cacheHits,
		InFlight:   len(r.inflight),
		Cached:     len(r.cache.entries),
		CacheBytes: r.cache.bytes,
		Failures:   map[string]uint64{},
		Problem:    r.conf.problem,
	}
	for k, n := range r.failures {
		if n > 0 {
			s.Failures[Kind(k).String()] = n
		}
	}
	for _, v := range r.servers {
		s.Servers = append(s.Servers, ServerStatus{
			Server:        v.addr,
			Queries:       v.queries,
			Failures:      v.failures,
			Down:          v.isDown(now),
			FailureReason: v.failureReason,
			LastFailure:   v.lastFailure,
			LatencyMillis: v.rtt,
		})
	}
	return s
}

// Unreachable reports whether every server has failed its last three queries. If so, callers that can do without an
// answer should not wait for one.
func (r *Resolver) Unreachable() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range r.servers {
		if s.consecutiveFailures < failuresUntilUnreachable {
			return false
		}
	}
	return true
}

// UnreachableFor returns the time since any server last responded, or 0 if Unreachable is false.
func (r *Resolver) UnreachableFor() time.Duration {
	if !r.Unreachable() {
		return 0
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.opts.Now().Sub(r.lastResponse)
}

// Servers returns the addresses of the servers in use.
func (r *Resolver) Servers() []netip.AddrPort {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.reloadConfLocked(r.opts.Now())
	var list []netip.AddrPort
	for _, s := range r.servers {
		list = append(list, s.addr)
	}
	return list
}
