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

// Bounds on requests.
const (
	maxBody     = 64 << 10
	maxPrefixes = 1000
	maxRows     = 100_000 // of one answer to list
	maxTop      = 1000    // of top
	maxEvents   = 20_000  // of reputation
	maxLookups  = 4       // at once
	lookupTime  = 15 * time.Second
)

// An Agent carries out the requests. who is the user who asked, for the audit trail. A change is on disk and in the kernel
// when its method returns.
type Agent interface {
	Status() Status
	List(block.Query) List
	Why(netip.Prefix) (Why, error)
	Top(limit int) (Top, error)
	Lookup(ctx context.Context, a netip.Addr) (Lookup, error)
	Reputation(a netip.Addr, limit int) (Reputation, error) // a not valid: all
	Block(who string, p netip.Prefix, d time.Duration, forever bool, reason string) (block.Result, error)
	Unblock(who string, p []netip.Prefix, hold time.Duration, reason string) ([]block.Result, error)
	Allow(who string, p netip.Prefix, d time.Duration, forever bool, reason string) (block.Result, error)
	Disallow(who string, p netip.Prefix) (block.Result, error)
	Off(who, reason string) (string, error)
	On(who string) (string, error)
	ClusterAgent
}

// ErrRunning says that another agent answers on the socket.
var ErrRunning = errors.New("another agent is running")

// umask is the process's: two listeners at one time would leave each other's behind.
var umask sync.Mutex

func withUmask(mask int, f func()) {
	umask.Lock()
	defer umask.Unlock()
	defer syscall.Umask(syscall.Umask(mask))
	f()
}

// Listen opens the control socket.
func Listen(path string) (net.Listener, error) { return ControlSocket(path).Listen() }

// Listen opens the socket with mode 0660, for its group if there is one. It replaces the socket of an agent that was killed.
func (s Socket) Listen() (net.Listener, error) {
	path := s.Path
	var err error
	withUmask(0o022, func() { err = os.MkdirAll(filepath.Dir(path), 0o755) }) // systemd's forbids everything, and the group must get to the socket
	if err != nil {
		return nil, fmt.Errorf("make the folder of the control socket: %w", err)
	}
	if fi, err := os.Lstat(path); err == nil {
		if fi.Mode()&os.ModeSocket == 0 {
			return nil, fmt.Errorf("listen on %s: something that is no socket is there", path)
		}
		if Answers(path) {
			return nil, fmt.Errorf("listen on %s: %w", path, ErrRunning)
		}
		if err := os.Remove(path); err != nil {
			return nil, fmt.Errorf("remove the stale control socket: %w", err)
		}
	}
	l, err := listenPrivate(path)
	if err != nil {
		return nil, fmt.Errorf("listen on the control socket: %w", err)
	}
	if g, err := user.LookupGroup(s.Group); err == nil {
		if gid, err := strconv.Atoi(g.Gid); err == nil {
			_ = os.Chown(path, -1, gid) // without it the socket is root's alone, which is safe
		}
	}
	if err := os.Chmod(path, 0o660); err != nil {
		l.Close()
		return nil, fmt.Errorf("open the control socket to the group: %w", err)
	}
	return l, nil
}

// listenPrivate makes a socket that only this user can reach: it must at no time be open to all. bind gives the file the mode that the
// socket has (unix_bind_bsd in net/unix/af_unix.c). The umask would do it too, and change what others make in this moment.
func listenPrivate(path string) (net.Listener, error) {
	private := func(_, _ string, c syscall.RawConn) error {
		var err error
		cerr := c.Control(func(fd uintptr) { err = syscall.Fchmod(int(fd), 0o600) })
		return errors.Join(cerr, err)
	}
	return (&net.ListenConfig{Control: private}).Listen(context.Background(), "unix", path)
}

// Answers reports whether an agent accepts connections on the socket.
func Answers(path string) bool {
	c, err := net.DialTimeout("unix", path, time.Second)
	if err != nil {
		return false
	}
	c.Close()
	return true
}

// Server answers requests on a listener.
type Server struct {
	mishap  *Mishap
	agent   Agent
	rights  *Rights
	log     *slog.Logger
	turns   *turns
	lookups chan struct{}
}

// NewServer returns a server; Run serves.
func NewServer(a Agent, log *slog.Logger) *Server {
	return &Server{agent: a, log: log, turns: newTurns(), lookups: make(chan struct{}, maxLookups)}
}

// A Mishap is called after a request made the agent panic. The panic is in the log already.
type Mishap func(what string, value any, stack []byte)

// OnMishap sets the function that is called after a panic. Call it before Run.
func (s *Server) OnMishap(f Mishap) { s.mishap = &f }

// Limit sets what may be asked for. Call it before Run. Without it, that is everything.
func (s *Server) Limit(r *Rights) { s.rights = r }

// Run serves until ctx ends, and closes l.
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
			return context.WithValue(context.WithValue(ctx, connKey{}, d), peerKey{}, peerOf(d.Conn))
		},
	}
	// A connection serves one request: idle ones would keep others, `off` among them, waiting for a place.
	srv.SetKeepAlivesEnabled(false)
	done := make(chan error, 1)
	go func() { done <- door.Serve(srv, door.Listen(l, door.New(maxConns), callerOf)) }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
	}
	end, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	err := srv.Shutdown(end)
	if err != nil {
		srv.Close()
	}
	<-done
	return nil
}

// Handler returns the API as a handler, for use without the socket.
func (s *Server) Handler() http.Handler {
	mux := http.NewServeMux()
	get := func(path string, f func(q url.Values) (any, error)) {
		mux.HandleFunc("GET "+path, func(w http.ResponseWriter, r *http.Request) {
			v, err := f(r.URL.Query())
			s.reply(w, v, err)
		})
	}
	long := func(path string, f func(q url.Values) (any, error)) {
		mux.HandleFunc("GET "+path, func(w http.ResponseWriter, r *http.Request) {
			give, err := s.turns.take(r.Context())
			if err != nil {
				s.reply(w, nil, err)
				return
			}
			defer give()
			v, err := f(r.URL.Query())
			s.reply(w, v, err)
		})
	}
	get("/v1/status", func(url.Values) (any, error) { return s.agent.Status(), nil })
	long("/v1/list", s.list)
	get("/v1/why", func(q url.Values) (any, error) {
		p, err := parsePrefix(q.Get("prefix"))
		if err != nil {
			return nil, err
		}
		return s.agent.Why(p)
	})
	get("/v1/top", s.top)
	mux.HandleFunc("GET /v1/reputation", s.reputation)
	mux.HandleFunc("GET /v1/lookup", func(w http.ResponseWriter, r *http.Request) {
		v, err := s.lookup(r)
		s.reply(w, v, err)
	})
	s.byHand(mux)
	s.cluster(mux, get)
	s.feeds(mux)
	s.orders(mux)
	s.history(mux)
	s.watch(mux)
	s.watchFailure(mux)
	s.ask(mux)
	s.notify(mux)
	s.abuseReport(mux)
	s.ownBlock(mux)
	s.publicPage(mux)
	s.networks(mux)
	s.complain(mux)
	s.accounts(mux, get)
	s.clearAccounts(mux)
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		s.reply(w, nil, &Error{Status: http.StatusNotFound, Text: fmt.Sprintf("no such request: %.20s %.100q", r.Method, r.URL.Path), Hint: "mxshieldctl and the agent may be of different versions"})
	})
	return s.survive(s.rights.limit(mux, s))
}

// byHand registers the requests by which people change what is dropped.
func (s *Server) byHand(mux *http.ServeMux) {
	post(mux, s, "/v1/block", func(who string, r BlockRequest) (any, error) {
		p, d, forever, err := r.parse()
		if err != nil {
			return nil, err
		}
		return one(s.agent.Block(who, p, d, forever, r.Reason))
	})
	postBy(mux, s, "/v1/allow", func(ctx context.Context, by peer, r BlockRequest) (any, error) {
		who := by.String()
		if IsName(r.Prefix) {
			return s.allowName(ctx, who, r)
		}
		p, d, forever, err := r.parse()
		if err != nil {
			return nil, err
		}
		return one(s.agent.Allow(who, p, d, forever || r.For == "", r.Reason))
	})
	post(mux, s, "/v1/disallow", func(who string, r BlockRequest) (any, error) {
		if IsName(r.Prefix) {
			return s.disallowName(who, r)
		}
		p, err := parsePrefix(r.Prefix)
		if err != nil {
			return nil, err
		}
		return one(s.agent.Disallow(who, p))
	})
	postBy(mux, s, "/v1/unblock", func(ctx context.Context, by peer, r UnblockRequest) (any, error) {
		if r.Count {
			return s.unblock(by.String(), r)
		}
		var done Done
		confirmation, err := s.confirm(ctx, func() (err error) {
			done, err = s.unblock(by.String(), r)
			return err
		})
		done.Cluster = confirmation
		return done, err
	})
	post(mux, s, "/v1/off", func(who string, r OffRequest) (any, error) {
		words, err := s.agent.Off(who, r.Reason)
		return Done{Words: words}, err
	})
	post(mux, s, "/v1/on", func(who string, _ struct{}) (any, error) {
		words, err := s.agent.On(who)
		return Done{Words: words}, err
	})
}

func (s *Server) top(q url.Values) (any, error) {
	limit, err := strconv.Atoi(cmp.Or(q.Get("limit"), "20"))
	if err != nil || limit < 1 || limit > maxTop {
		return nil, bad(fmt.Sprintf("limit %.20q is out of range", q.Get("limit")), fmt.Sprintf("1 to %d", maxTop))
	}
	t, err := s.agent.Top(limit)
	if err != nil {
		return nil, err
	}
	err = s.live(&t, q)
	return t, err
}

// lookup asks others, which takes time: few at once.
func (s *Server) lookup(r *http.Request) (any, error) {
	p, err := block.ParsePrefix(r.URL.Query().Get("address"))
	if err != nil {
		return nil, bad(err.Error(), "lookup takes one address; those of a name are what `dig +short NAME` says")
	}
	if !p.IsSingleIP() {
		return nil, bad(p.String()+" is no single address", "look up one address of it")
	}
	ctx, cancel := context.WithTimeout(r.Context(), lookupTime)
	defer cancel()
	give, err := s.lookupSlot(ctx)
	if err != nil {
		return nil, err
	}
	defer give()
	return s.agent.Lookup(ctx, p.Addr())
}

// lookupSlot waits until there is room for one more lookup.
func (s *Server) lookupSlot(ctx context.Context) (give func(), err error) {
	select {
	case s.lookups <- struct{}{}:
		return func() { <-s.lookups }, nil
	case <-ctx.Done():
		return nil, &Error{Status: http.StatusServiceUnavailable, Text: "too many lookups at once", Hint: "try again in a moment"}
	}
}

func one(r block.Result, err error) (any, error) { return Done{Results: []block.Result{r}}, err }

func (s *Server) list(q url.Values) (any, error) {
	bq, err := listQuery(q)
	if err != nil {
		return nil, err
	}
	l := s.agent.List(bq)
	if n := len(l.Entries); n > 0 && l.Total > n {
		next, err := l.Entries[n-1].Place().MarshalText()
		if err != nil {
			return nil, err
		}
		l.LeftOut, l.Next = l.Total-n, string(next)
	}
	return l, nil
}

func listQuery(q url.Values) (bq block.Query, err error) {
	if t := q.Get("within"); t != "" {
		if bq.Within, err = parsePrefix(t); err != nil {
			return bq, err
		}
	}
	if t := q.Get("cause"); t != "" {
		if err := bq.Cause.UnmarshalText([]byte(t)); err != nil {
			return bq, bad(err.Error(), "")
		}
	}
	if t := q.Get("kind"); t != "" {
		var k block.Kind
		if err := k.UnmarshalText([]byte(t)); err != nil {
			return bq, bad(err.Error(), "")
		}
		bq.Kinds = []block.Kind{k}
	}
	bq.All, bq.Origin = q.Get("all") == "1", q.Get("origin")
	if t := q.Get("limit"); t != "" {
		if bq.Limit, err = strconv.Atoi(t); err != nil || bq.Limit < 0 {
			return bq, bad(fmt.Sprintf("limit %.20q is out of range", t), "0 gives as many as one answer can have")
		}
	}
	if bq.Limit == 0 || bq.Limit > maxRows {
		bq.Limit = maxRows
	}
	if err := bq.After.UnmarshalText([]byte(q.Get("after"))); err != nil {
		return bq, bad(err.Error(), `it is the "next" of an earlier answer`)
	}
	return bq, nil
}

func post[R any](mux *http.ServeMux, s *Server, path string, f func(who string, r R) (any, error)) {
	postBy(mux, s, path, func(_ context.Context, p peer, r R) (any, error) { return f(p.String(), r) })
}

// postBy is post for what not everybody may do who may connect, and for what takes time.
func postBy[R any](mux *http.ServeMux, s *Server, path string, f func(ctx context.Context, p peer, r R) (any, error)) {
	mux.HandleFunc("POST "+path, func(w http.ResponseWriter, r *http.Request) {
		var req R
		d := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxBody))
		d.DisallowUnknownFields()
		if err := d.Decode(&req); err != nil {
			s.reply(w, nil, bad("read the request: "+quoteErr(err), "mxshieldctl and the agent may be of different versions; https://pkg.go.dev/github.com/mxshield/mxshield/agent/control shows the requests"))
			return
		}
		if _, err := d.Token(); !errors.Is(err, io.EOF) {
			s.reply(w, nil, bad("read the request: there is more than one JSON value", ""))
			return
		}
		if gone(r.Context()) {
			s.reply(w, nil, errGone)
			return
		}
		v, err := f(r.Context(), peerIn(r.Context()), req)
		s.reply(w, v, err)
	})
}

// quoteErr caps errors of the JSON decoder, which repeat what the client sent.
func quoteErr(err error) string {
	t := err.Error()
	if len(t) > 200 {
		t = t[:200] + "..."
	}
	return strings.ToValidUTF8(t, "?")
}

func asError(err error) *Error {
	var e *Error
	if errors.As(err, &e) {
		if e.Status == 0 {
			e.Status = http.StatusInternalServerError
		}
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
			e.Hint = fmt.Sprintf("at most /%d in IPv4 and /%d in IPv6, so that a typing error does not cut off half the world", block.MinBits4, block.MinBits6)
		}
	}
	return e
}

func bad(text, hint string) error {
	return &Error{Status: http.StatusBadRequest, Text: text, Hint: hint}
}

const (
	maxReason     = 500 // bytes
	reasonTooLong = "the reason is longer than 500 bytes"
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
		return p, bad(err.Error(), "an address or CIDR such as 192.0.2.7, 192.0.2.0/24 or 2001:db8::/64")
	}
	return p, nil
}

// parse reads the request; without For, d is 0 and the agent's default holds.
func (r *BlockRequest) parse() (p netip.Prefix, d time.Duration, forever bool, err error) {
	if p, err = parsePrefix(r.Prefix); err != nil {
		return
	}
	d, forever, err = r.terms()
	return
}

// terms reads how long it is asked for, and checks the reason.
func (r *BlockRequest) terms() (d time.Duration, forever bool, err error) {
	if len(r.Reason) > maxReason {
		return 0, false, bad(reasonTooLong, "")
	}
	switch r.For {
	case "":
	case "forever":
		forever = true
	default:
		if d, err = block.ParseDuration(r.For); err != nil || d == 0 {
			return 0, false, bad(fmt.Sprintf("%.40q is no duration", r.For), "for example 90m, 72h, 3d or forever")
		}
		if d > 10*365*24*time.Hour {
			return 0, false, bad(fmt.Sprintf("%.40q is longer than ten years", r.For), "forever has no end")
		}
	}
	return
}
