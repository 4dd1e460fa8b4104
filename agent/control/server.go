package control

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/door"
	"github.com/mxshield/mxshield/agent/hint"
)

// These constants limit the size and duration of requests.
const (
	maxBodySize         = 64 << 10
	maxPrefixes         = 1000
	maxListRows         = 100_000 // maximum rows in a /v1/list response
	maxTopRows          = 1000    // maximum rows in a /v1/top response
	maxReputationEvents = 20_000  // maximum events in a /v1/reputation response
	maxLookups          = 4       // maximum number of concurrent address lookups
	lookupTimeout       = 15 * time.Second
)

// An Agent executes API requests. The actor parameter identifies the calling user for the audit trail. When a method
// returns, its change has been persisted and applied to the kernel.
type Agent interface {
	Status() Status
	List(block.Query) List
	Why(netip.Prefix) (Why, error)
	Top(limit int) (Top, error)
	Lookup(ctx context.Context, a netip.Addr) (Lookup, error)
	Reputation(a netip.Addr, limit int) (Reputation, error) // the zero Addr selects all monitored addresses
	Block(actor string, p netip.Prefix, d time.Duration, forever bool, reason string) (block.Result, error)
	Unblock(actor string, p []netip.Prefix, hold time.Duration, reason string) ([]block.Result, error)
	Allow(actor string, p netip.Prefix, d time.Duration, forever bool, reason string) (block.Result, error)
	Disallow(actor string, p netip.Prefix) (block.Result, error)
	Off(actor, reason string) (string, error)
	On(actor string) (string, error)
	ClusterAgent
}

// ErrRunning is returned by Listen if another agent is already listening on the socket.
var ErrRunning = errors.New("another agent is already running")

// umaskMu serializes changes to the process-wide umask. Otherwise, concurrent callers could restore each other's
// temporary value.
var umaskMu sync.Mutex

func withUmask(mask int, f func()) {
	umaskMu.Lock()
	defer umaskMu.Unlock()
	defer syscall.Umask(syscall.Umask(mask))
	f()
}

// staysListening reports whether a process listens on the socket for half a second. If an agent is killed while it starts
// a program, the child holds the socket until it calls exec.
func staysListening(path string) bool {
	for range 10 {
		if !IsListening(path) {
			return false
		}
		time.Sleep(50 * time.Millisecond)
	}
	return true
}

// Listen opens the control socket.
func Listen(path string) (net.Listener, error) { return ControlSocket(path).Listen() }

// Listen creates the socket with mode 0660, owned by its group if that group exists. It replaces a stale socket left by
// a killed agent.
func (s Socket) Listen() (net.Listener, error) {
	path := s.Path
	var err error
	// The agent's umask, set by systemd, would make the directory private, but the socket's group must be able to enter
	// it.
	withUmask(0o022, func() { err = os.MkdirAll(filepath.Dir(path), 0o755) })
	if err != nil {
		return nil, fmt.Errorf("cannot create the socket directory: %w", err)
	}
	if fi, err := os.Lstat(path); err == nil {
		if fi.Mode()&os.ModeSocket == 0 {
			return nil, fmt.Errorf("cannot listen on %s: file exists and is not a socket", path)
		}
		if staysListening(path) {
			return nil, fmt.Errorf("cannot listen on %s: %w", path, ErrRunning)
		}
		if err := os.Remove(path); err != nil {
			return nil, fmt.Errorf("cannot remove the stale socket: %w", err)
		}
	}
	l, err := listenPrivate(path)
	if err != nil {
		return nil, fmt.Errorf("cannot create the socket: %w", err)
	}
	if g, err := user.LookupGroup(s.Group); err == nil {
		if gid, err := strconv.Atoi(g.Gid); err == nil {
			_ = os.Chown(path, -1, gid) // on failure only root has access, which is safe
		}
	}
	if err := os.Chmod(path, 0o660); err != nil {
		l.Close()
		return nil, fmt.Errorf("cannot set the socket's permissions: %w", err)
	}
	return l, nil
}

// listenPrivate creates a socket that only the current user can reach, so that it is never world-accessible, even
// briefly. bind gives the file the mode of the socket's descriptor (unix_bind_bsd in net/unix/af_unix.c). Changing the
// umask would also work, but would affect files created concurrently.
func listenPrivate(path string) (net.Listener, error) {
	private := func(_, _ string, c syscall.RawConn) error {
		var err error
		cerr := c.Control(func(fd uintptr) { err = syscall.Fchmod(int(fd), 0o600) })
		return errors.Join(cerr, err)
	}
	return (&net.ListenConfig{Control: private}).Listen(context.Background(), "unix", path)
}

// IsListening reports whether an agent accepts connections on the socket at path.
func IsListening(path string) bool {
	c, err := net.DialTimeout("unix", path, time.Second)
	if err != nil {
		return false
	}
	c.Close()
	return true
}

// Server serves the control API on a listener.
type Server struct {
	onPanic     *PanicHandler
	agent       Agent
	rights      *Rights
	log         *slog.Logger
	limiter     *responseLimiter
	lookupSlots chan struct{}
}

// NewServer returns a server for the given agent. Call Run to start it.
func NewServer(a Agent, log *slog.Logger) *Server {
	return &Server{agent: a, log: log, limiter: newResponseLimiter(), lookupSlots: make(chan struct{}, maxLookups)}
}

// A PanicHandler is called after a request handler has panicked. The panic has already been logged.
type PanicHandler func(what string, value any, stack []byte)

// OnPanic sets the function that is called after a recovered panic. Call it before Run.
func (s *Server) OnPanic(f PanicHandler) { s.onPanic = &f }

// Limit restricts the server to the requests that r permits. Call it before Run. By default, all requests are
// permitted.
func (s *Server) Limit(r *Rights) { s.rights = r }

// Run serves requests until ctx is done, and then closes l.
func (s *Server) Run(ctx context.Context, l net.Listener) error {
	srv := &http.Server{
		Handler:           s.Handler(),
		ReadHeaderTimeout: 5 * time.Second,
		ReadTimeout:       10 * time.Second,
		WriteTimeout:      60 * time.Second,
		IdleTimeout:       30 * time.Second,
		MaxHeaderBytes:    16 << 10,
		ErrorLog:          slog.NewLogLogger(s.log.Handler(), slog.LevelDebug),
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			d := c.(*door.Conn)
			return context.WithValue(context.WithValue(ctx, connKey{}, d), credsKey{}, connCreds(d.Conn))
		},
	}
	// Each connection serves one request. Idle connections would count against the connection limit and could crowd out
	// urgent commands such as `mxshieldctl off`.
	srv.SetKeepAlivesEnabled(false)
	done := make(chan error, 1)
	go func() { done <- door.Serve(srv, door.Listen(l, door.New(maxConns), identifyCaller)) }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
	}
	end, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	if srv.Shutdown(end) != nil {
		srv.Close()
	}
	<-done
	return nil
}

// Handler returns the API as a handler, for use without the socket.
func (s *Server) Handler() http.Handler {
	return s.recoverPanics(s.rights.restrictRoutes(s.newMux(), s))
}

// newMux returns a mux with every route that the agent supports.
func (s *Server) newMux() *http.ServeMux {
	mux := http.NewServeMux()
	s.handle(mux, "GET /v1/status", func(*http.Request) (any, error) { return s.agent.Status(), nil })
	mux.HandleFunc("GET /v1/list", func(w http.ResponseWriter, r *http.Request) { s.serveLarge(w, r, s.handleList) })
	s.handle(mux, "GET /v1/why", func(r *http.Request) (any, error) {
		p, err := parsePrefix(r.URL.Query().Get("prefix"))
		if err != nil {
			return nil, err
		}
		return s.agent.Why(p)
	})
	s.handle(mux, "GET /v1/top", s.handleTop)
	mux.HandleFunc("GET /v1/reputation", s.handleReputation)
	s.handle(mux, "GET /v1/lookup", s.handleLookup)
	s.registerManualRoutes(mux)
	s.registerClusterRoutes(mux)
	s.registerFeedRoutes(mux)
	s.registerOrderRoute(mux)
	s.registerHistoryRoute(mux)
	s.registerWatchRoute(mux)
	s.registerWatchFailureRoute(mux)
	s.registerAskRoute(mux)
	s.registerNotifyRoute(mux)
	s.registerSummaryRoute(mux)
	s.registerReportRoutes(mux)
	s.registerDelistRoutes(mux)
	s.registerPublicPageRoutes(mux)
	s.registerNetworkRoutes(mux)
	s.registerComplaintRoute(mux)
	s.registerAccountRoutes(mux)
	s.registerAccountClearRoute(mux)
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		// mxshieldctl matches the start of this text to detect an agent that is too old for a request.
		s.reply(w, nil, &Error{Status: http.StatusNotFound, Text: fmt.Sprintf("no such request: %.20s %.100q", r.Method, r.URL.Path), Hint: "check that mxshieldctl and the agent are the same version"})
	})
	return mux
}

// registerManualRoutes adds the routes with which operators change what is dropped.
func (s *Server) registerManualRoutes(mux *http.ServeMux) {
	handlePost(mux, s, "/v1/block", func(actor string, r BlockRequest) (any, error) {
		p, d, forever, err := r.parse()
		if err != nil {
			return nil, err
		}
		return singleResult(s.agent.Block(actor, p, d, forever, r.Reason))
	})
	handlePostWithCreds(mux, s, "/v1/allow", func(ctx context.Context, by clientCreds, r BlockRequest) (any, error) {
		actor := by.String()
		if IsName(r.Prefix) {
			return s.allowName(ctx, actor, r)
		}
		p, d, forever, err := r.parse()
		if err != nil {
			return nil, err
		}
		return singleResult(s.agent.Allow(actor, p, d, forever || r.For == "", r.Reason))
	})
	handlePost(mux, s, "/v1/disallow", func(actor string, r BlockRequest) (any, error) {
		if IsName(r.Prefix) {
			return s.disallowName(actor, r)
		}
		p, err := parsePrefix(r.Prefix)
		if err != nil {
			return nil, err
		}
		return singleResult(s.agent.Disallow(actor, p))
	})
	handlePostWithCreds(mux, s, "/v1/unblock", func(ctx context.Context, by clientCreds, r UnblockRequest) (any, error) {
		if r.Count {
			return s.handleUnblock(by.String(), r)
		}
		var done Done
		confirmation, err := s.applyAndConfirm(ctx, func() (err error) {
			done, err = s.handleUnblock(by.String(), r)
			return err
		})
		done.Cluster = confirmation
		return done, err
	})
	handlePost(mux, s, "/v1/off", func(actor string, r OffRequest) (any, error) {
		message, err := s.agent.Off(actor, r.Reason)
		return Done{Words: message}, err
	})
	handlePost(mux, s, "/v1/on", func(actor string, _ struct{}) (any, error) {
		message, err := s.agent.On(actor)
		return Done{Words: message}, err
	})
}

func (s *Server) handleTop(r *http.Request) (any, error) {
	q := r.URL.Query()
	limit, err := parseCount("limit", cmp.Or(q.Get("limit"), "20"), 1, maxTopRows)
	if err != nil {
		return nil, err
	}
	t, err := s.agent.Top(limit)
	if err != nil {
		return nil, err
	}
	err = s.addLiveData(&t, q)
	return t, err
}

// handleLookup serves GET /v1/lookup. Lookups query external services and are slow, so their concurrency is limited.
func (s *Server) handleLookup(r *http.Request) (any, error) {
	p, err := block.ParsePrefix(r.URL.Query().Get("address"))
	if err != nil {
		return nil, badRequest(err.Error(), "give one IP address; to resolve a host name, run `dig +short NAME`")
	}
	if !p.IsSingleIP() {
		return nil, badRequest(p.String()+" is not a single IP address", "look up one IP address in the range")
	}
	ctx, cancel := context.WithTimeout(r.Context(), lookupTimeout)
	defer cancel()
	release, err := s.acquireLookupSlot(ctx)
	if err != nil {
		return nil, err
	}
	defer release()
	return s.agent.Lookup(ctx, p.Addr())
}

// acquireLookupSlot waits until fewer than maxLookups lookups are running.
func (s *Server) acquireLookupSlot(ctx context.Context) (release func(), err error) {
	select {
	case s.lookupSlots <- struct{}{}:
		return func() { <-s.lookupSlots }, nil
	case <-ctx.Done():
		return nil, &Error{
			Status: http.StatusServiceUnavailable,
			Text:   "too many concurrent lookups",
			Hint:   "try again in a moment",
		}
	}
}

func singleResult(r block.Result, err error) (any, error) {
	return Done{Results: []block.Result{r}}, err
}

func (s *Server) handleList(r *http.Request) (any, error) {
	bq, err := parseListQuery(r.URL.Query())
	if err != nil {
		return nil, err
	}
	l := s.agent.List(bq)
	if n := len(l.Entries); n > 0 && l.Total > n {
		next, err := l.Entries[n-1].Cursor().MarshalText()
		if err != nil {
			return nil, err
		}
		l.LeftOut = l.Total - n
		l.Next = string(next)
	}
	return l, nil
}

func parseListQuery(q url.Values) (bq block.Query, err error) {
	if t := q.Get("within"); t != "" {
		if bq.Within, err = parsePrefix(t); err != nil {
			return bq, err
		}
	}
	if t := q.Get("cause"); t != "" {
		if err := bq.Cause.UnmarshalText([]byte(t)); err != nil {
			return bq, badRequest(err.Error(), "")
		}
	}
	if t := q.Get("kind"); t != "" {
		var k block.Kind
		if err := k.UnmarshalText([]byte(t)); err != nil {
			return bq, badRequest(err.Error(), "")
		}
		bq.Kinds = []block.Kind{k}
	}
	bq.All, bq.Origin = q.Get("all") == "1", q.Get("origin")
	if t := q.Get("limit"); t != "" {
		if bq.Limit, err = strconv.Atoi(t); err != nil || bq.Limit < 0 {
			return bq, badRequest(fmt.Sprintf("limit %.20q is out of range", t), "use a positive number, or 0 for the maximum page size")
		}
	}
	if bq.Limit == 0 || bq.Limit > maxListRows {
		bq.Limit = maxListRows
	}
	if err := bq.After.UnmarshalText([]byte(q.Get("after"))); err != nil {
		return bq, badRequest(err.Error(), `use the "next" value of the previous response`)
	}
	return bq, nil
}

// A handler returns the response to a request.
type handler func(*http.Request) (any, error)

// handle registers a route whose response is the result of h.
func (s *Server) handle(mux *http.ServeMux, pattern string, h handler) {
	mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
		v, err := h(r)
		s.reply(w, v, err)
	})
}

// serveLarge responds with the result of h. Only a few large responses may be in memory at once, so it first waits for
// a free slot, which it keeps until the response is written.
func (s *Server) serveLarge(w http.ResponseWriter, r *http.Request, h handler) {
	release, err := s.limiter.acquire(r.Context())
	if err != nil {
		s.reply(w, nil, err)
		return
	}
	defer release()
	v, err := h(r)
	s.reply(w, v, err)
}

func handlePost[R any](mux *http.ServeMux, s *Server, path string, f func(actor string, r R) (any, error)) {
	handlePostWithCreds(mux, s, path, func(_ context.Context, p clientCreds, r R) (any, error) { return f(p.String(), r) })
}

// handlePostWithCreds registers a JSON POST route, like handlePost. It also passes the client's credentials and the
// request context to f, for handlers that check permissions or take a long time.
func handlePostWithCreds[R any](mux *http.ServeMux, s *Server, path string, f func(ctx context.Context, p clientCreds, r R) (any, error)) {
	const help = "check that mxshieldctl and the agent are the same version; for the request format, see `mxshieldctl manual api`"
	s.handle(mux, "POST "+path, func(r *http.Request) (any, error) {
		var req R
		if err := decodeRequest(r, maxBodySize, &req, help); err != nil {
			return nil, err
		}
		if clientDisconnected(r.Context()) {
			return nil, errClientDisconnected
		}
		return f(r.Context(), credsFromContext(r.Context()), req)
	})
}

// decodeRequest decodes the body of r, which must be one JSON value of at most maxSize bytes, into v. help is the hint
// for a malformed value.
func decodeRequest(r *http.Request, maxSize int64, v any, help string) error {
	d := json.NewDecoder(http.MaxBytesReader(nil, r.Body, maxSize))
	d.DisallowUnknownFields()
	if err := d.Decode(v); err != nil {
		return badRequest("invalid request: "+truncateError(err), help)
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return badRequest("invalid request: more than one JSON value", "")
	}
	return nil
}

// parseCount parses the value of a query parameter that must be in the range from low to high.
func parseCount(name, value string, low, high int) (int, error) {
	n, err := strconv.Atoi(value)
	if err != nil || n < low || n > high {
		return 0, badRequest(fmt.Sprintf("%s %.20q is out of range", name, value), fmt.Sprintf("use a value from %d to %d", low, high))
	}
	return n, nil
}

// parseAddr parses a single IP address. help is the hint for a range.
func parseAddr(s, help string) (netip.Addr, error) {
	p, err := parsePrefix(s)
	if err == nil && !p.IsSingleIP() {
		err = badRequest(p.String()+" is not a single IP address", help)
	}
	return p.Addr(), err
}

// truncateError returns the text of err, cut to 200 bytes, because JSON decoder errors can echo the client's input.
func truncateError(err error) string {
	t := err.Error()
	if len(t) > 200 {
		t = t[:200] + "..."
	}
	return strings.ToValidUTF8(t, "?")
}

func toAPIError(err error) *Error {
	var e *Error
	if errors.As(err, &e) {
		e.Status = cmp.Or(e.Status, http.StatusInternalServerError)
		return e
	}
	e = &Error{Status: http.StatusInternalServerError, Text: err.Error(), Hint: hint.Of(err)}
	var never *block.NeverError
	var held *block.HeldError
	switch {
	case errors.As(err, &never), errors.As(err, &held):
		e.Status = http.StatusConflict
	case errors.Is(err, block.ErrPrefix):
		e.Status = http.StatusBadRequest
		if e.Hint == "" {
			e.Hint = fmt.Sprintf("use a range no wider than /%d (IPv4) or /%d (IPv6); this limit guards against typos", block.MinBits4, block.MinBits6)
		}
	}
	return e
}

func badRequest(text, hint string) error {
	return &Error{Status: http.StatusBadRequest, Text: text, Hint: hint}
}

const (
	maxReasonLen  = 500 // maximum length of a reason in bytes
	reasonTooLong = "reason is too long (maximum 500 bytes)"
)

func minBits(p netip.Prefix) int {
	if p.Addr().Is4() {
		return block.MinBits4
	}
	return block.MinBits6
}

func parsePrefix(s string) (netip.Prefix, error) {
	p, err := block.ParsePrefix(s)
	if err != nil {
		return p, badRequest(err.Error(), "use an IP address or CIDR range such as 192.0.2.7, 192.0.2.0/24 or 2001:db8::/64")
	}
	return p, nil
}

// parse returns the prefix and duration of the request. If the request gives no duration, d is 0 and the agent's
// default applies.
func (r *BlockRequest) parse() (p netip.Prefix, d time.Duration, forever bool, err error) {
	if p, err = parsePrefix(r.Prefix); err != nil {
		return
	}
	d, forever, err = r.parseDuration()
	return
}

// parseDuration parses the duration in r.For, and also validates the length of r.Reason.
func (r *BlockRequest) parseDuration() (d time.Duration, forever bool, err error) {
	if len(r.Reason) > maxReasonLen {
		return 0, false, badRequest(reasonTooLong, "")
	}
	switch r.For {
	case "":
	case "forever":
		forever = true
	default:
		if d, err = block.ParseDuration(r.For); err != nil || d == 0 {
			return 0, false, badRequest(fmt.Sprintf("invalid duration %.40q", r.For), "use a value such as 90m, 72h, 3d or forever")
		}
		if d > 10*365*24*time.Hour {
			return 0, false, badRequest(fmt.Sprintf("duration %.40q is longer than 10 years", r.For), "use \"forever\" for an entry that does not expire")
		}
	}
	return
}
