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
//   - To resist spoofing, each query uses its own socket with a random port and a random ID. Mismatched and malformed
//     datagrams are ignored while the query waits for the real response.
//   - EDNS0 is used with 1232 bytes (DNS flag day 2020), unless the server does not support it (RFC 6891, section 7).
//     Truncated answers are fetched again over TCP, up to 16 KiB.
//   - Concurrent lookups of the same name and type share one query. At most Concurrency queries are in flight.
//   - Answers are cached for their TTL, but at least for MinTTL and at most for an hour. Negative answers are cached
//     according to RFC 2308, and failures for 5 s (RFC 9520). The cache size is limited in bytes.
//   - If resolv.conf names only the stub of systemd-resolved, Public returns a resolver that bypasses it.
//
// New starts no goroutine. Lookup starts one for each query, and Close waits for them. All methods are safe for
// concurrent use.
package resolve

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"net"
	"net/netip"
	"path/filepath"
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
	SystemdRoot  string           // directory that contains systemd's etc, run and usr directories; default /
	Timeout      time.Duration    // time limit for one query to one server; default 2 s
	TotalTimeout time.Duration    // time limit for a lookup with all its attempts; default 8 s
	Concurrency  int              // maximum queries in flight; default 128
	CacheBytes   int              // approximate cache size; default 16 MiB
	MinTTL       time.Duration    // minimum time for which an answer is cached; default 1 min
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
	maxReportedName   = 300 // length in bytes to which an invalid name is shortened in an error
	maxTTL            = time.Hour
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

// Resolver is a caching DNS stub resolver. Create it with New.
type Resolver struct {
	opts   Options
	ctx    context.Context // canceled by Close, which aborts all queries in flight
	cancel context.CancelFunc
	slots  chan struct{} // semaphore with one element for each query in flight
	wg     sync.WaitGroup

	public *Resolver // queries the upstream servers of systemd-resolved; nil if the servers are configured
	stub   *Resolver // the resolver whose public field points to this one, or nil

	mu           sync.Mutex
	servers      []*server
	lastResponse time.Time // time of the last response from any server, initially the creation time
	conf         confState
	confChecked  time.Time // time at which resolv.conf was last checked for changes
	inflight     map[question]*result
	cache        cache
	queries      uint64 // number of queries sent, including retries

	// These fields are used only if stub is set.
	routing  stubRouting
	isSilent bool // a lookup has failed for lack of a response, and no server has responded since
}

// A question identifies a lookup in the cache and among the queries in flight.
type question struct {
	name  string // query name in lower case, with the trailing dot
	qtype uint16
}

func (q question) newError(kind Kind) *Error { return &Error{Kind: kind, Name: q.name, Type: q.qtype} }

// A result is the outcome of a lookup, which may still be in flight.
type result struct {
	done   chan struct{} // closed when the other fields are set; nil if they were set from the start
	answer Answer
	err    *Error
}

// New returns a Resolver. If o has no servers, it uses those in resolv.conf. If that file does not exist, it uses
// 127.0.0.1, as resolv.conf(5) specifies.
func New(o Options) (*Resolver, error) {
	o.Timeout = cmp.Or(o.Timeout, 2*time.Second)
	o.TotalTimeout = cmp.Or(o.TotalTimeout, 8*time.Second)
	o.MinTTL = cmp.Or(o.MinTTL, time.Minute)
	o.Concurrency = cmp.Or(o.Concurrency, 128)
	o.CacheBytes = cmp.Or(o.CacheBytes, 16<<20)
	o.ResolvConf = cmp.Or(o.ResolvConf, ConfPath)
	o.SystemdRoot = cmp.Or(o.SystemdRoot, "/")

	if o.Dial == nil {
		o.Dial = new(net.Dialer).DialContext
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

	r := newResolver(o)
	if len(o.Servers) == 0 {
		o.ResolvConf = filepath.Join(o.SystemdRoot, upstreamConfPath)
		r.public = newResolver(o)
		r.public.stub = r
	}
	return r, nil
}

func newResolver(o Options) *Resolver {
	r := &Resolver{
		opts:         o,
		slots:        make(chan struct{}, o.Concurrency),
		inflight:     map[question]*result{},
		cache:        newCache(o.CacheBytes),
		lastResponse: o.Now(),
	}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	r.setServersLocked(o.Servers)
	r.reloadConfLocked(o.Now())
	return r
}

// Close cancels all queries and waits for them to finish. Later lookups fail with Stopped.
func (r *Resolver) Close() {
	r.mu.Lock() // startQuery must not add a goroutine once Wait has begun
	r.cancel()
	r.mu.Unlock()
	r.wg.Wait()

	if r.public != nil {
		r.public.Close()
	}
}

// Lookup returns the records of the given name and type. The trailing dot is optional, and no search list is applied.
// If ctx is done first, Lookup returns, but the query continues and its answer is cached.
func (r *Resolver) Lookup(ctx context.Context, name string, qtype uint16) (Answer, error) {
	if r.stub != nil {
		return r.lookupPublic(ctx, name, qtype)
	}
	return r.lookup(ctx, name, qtype, useCache)
}

// Fresh is like Lookup but ignores cached answers. It caches the new answer.
func (r *Resolver) Fresh(ctx context.Context, name string, qtype uint16) (Answer, error) {
	return r.lookup(ctx, name, qtype, ignoreCache)
}

// Values of the fresh parameter.
const (
	useCache    = false
	ignoreCache = true
)

func (r *Resolver) lookup(ctx context.Context, name string, qtype uint16, fresh bool) (Answer, error) {
	q := question{strings.ToLower(dns.Fqdn(name)), qtype}
	if !isValidName(q.name) {
		return Answer{}, &Error{Kind: BadName, Name: name[:min(len(name), maxReportedName)], Type: qtype}
	}
	stopped := func(err error) error { return &Error{Kind: Stopped, Name: name, Type: qtype, Err: err} }

	// Use a cached result, or join a query in flight.
	r.mu.Lock()
	res := r.findResultLocked(q, fresh)
	r.mu.Unlock()

	// Otherwise start a query as soon as there is a free slot.
	if res == nil {
		select {
		case r.slots <- struct{}{}:
			res = r.startQuery(q, fresh)
		case <-ctx.Done():
			return Answer{}, stopped(ErrBusy)
		case <-r.ctx.Done():
			return Answer{}, stopped(nil)
		}
	}

	if res.done != nil {
		select {
		case <-res.done:
		case <-ctx.Done():
			return Answer{}, stopped(ctx.Err())
		}
	}

	if res.err != nil {
		return Answer{}, res.err
	}
	return res.answer, nil
}

// isValidName reports whether a fully qualified name can be queried.
func isValidName(name string) bool {
	// Escapes such as \065 make the text form up to four times as long as the wire format.
	const maxTextLen, maxWireLen = 1000, 255
	if _, ok := dns.IsDomainName(name); !ok || len(name) > maxTextLen || name == "." {
		return false
	}

	wireLen, err := dns.PackDomainName(name, make([]byte, maxWireLen+1), 0, nil, false)
	return err == nil && wireLen <= maxWireLen
}

// findResultLocked returns the query in flight or, unless fresh is true, the cached result. It returns nil if a new
// query is needed.
func (r *Resolver) findResultLocked(q question, fresh bool) *result {
	if r.ctx.Err() != nil {
		return &result{err: q.newError(Stopped)}
	}
	if res := r.inflight[q]; res != nil || fresh {
		return res
	}

	now := r.opts.Now()
	entry := r.cache.get(q, now)
	if entry == nil {
		return nil
	}

	answer := entry.answer
	answer.TTL = entry.expires.Sub(now)
	answer.Cached = true
	answer.QueryDuration = 0
	return &result{answer: answer, err: entry.err}
}

// startQuery starts a query. The caller must have acquired the r.slots semaphore, which startQuery releases.
func (r *Resolver) startQuery(q question, fresh bool) *result {
	r.mu.Lock()
	defer r.mu.Unlock()

	// Another caller may have started the same query while this one waited for the semaphore.
	if res := r.findResultLocked(q, fresh); res != nil {
		<-r.slots
		return res
	}

	now := r.opts.Now()
	r.reloadConfLocked(now)
	order := r.serverOrderLocked(now)

	res := &result{done: make(chan struct{})}
	r.inflight[q] = res
	r.wg.Go(func() {
		ctx, cancel := context.WithTimeout(r.ctx, r.opts.TotalTimeout)
		res.answer, res.err = r.queryWithRecover(ctx, q, order)
		cancel()
		<-r.slots
		r.finishQuery(q, res)
	})
	return res
}

// queryWithRecover calls queryServers and converts a panic to an error.
func (r *Resolver) queryWithRecover(ctx context.Context, q question, order []*server) (ans Answer, err *Error) {
	if r.opts.OnPanic != nil {
		defer func() {
			if v := recover(); v != nil {
				r.opts.OnPanic(v, debug.Stack())
				err = q.newError(Malformed)
			}
		}()
	}
	return r.queryServers(ctx, q, order)
}

// finishQuery caches the result of a query and wakes the callers that wait for it.
func (r *Resolver) finishQuery(q question, res *result) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.inflight, q)

	now := r.opts.Now()
	if res.err == nil {
		r.cache.put(q, res, now, res.answer.TTL)
	} else if res.err.Kind != Stopped {
		r.cache.put(q, res, now, failureTTL)
	}

	close(res.done)
}

// clampTTL converts a TTL in seconds to a duration between MinTTL and maxTTL.
func (r *Resolver) clampTTL(seconds uint32) time.Duration {
	if seconds > math.MaxInt32 { // RFC 2181 section 8: a TTL with the top bit set is treated as zero
		seconds = 0
	}
	return max(r.opts.MinTTL, min(maxTTL, time.Duration(seconds)*time.Second))
}
