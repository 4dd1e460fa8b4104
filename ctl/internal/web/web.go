// Package web serves the UI in which the helpdesk checks whether a sender is blocked, and unblocks it.
//
// The UI is a client of the agent, the daemon that holds the blocks, and does not enforce permissions itself. It
// queries the agent on the helpdesk socket and sends an admin's changes to the control socket. The agent rejects what
// a role may not do, and this process needs no privileges beyond access to these sockets.
//
// Users are authenticated in one of two ways (auth.go):
//
//   - On a Unix socket, a reverse proxy identifies the user in the headers Mxshield-Role and Mxshield-User. They are
//     trusted if the request has the proxy's key, or comes from a user in [Options.ProxyUIDs].
//   - On a loopback port, the access key in the URL printed at startup grants the helpdesk role.
//
// All text from the agent passes through html/template and [control.Printable], because attackers control much of it.
//
// [SenderServer] serves a separate, public page on its own listener, where blocked senders can see why they are
// blocked.
package web

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/door"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// DefaultListen is the default socket path of the helpdesk UI.
const DefaultListen = "/run/mxshield-web/web.sock"

const (
	maxConns = 64 // concurrent HTTP connections of one server

	maxFormSize      = 3*control.MaxAsk + 4096 // URL encoding may triple the size of the lookup text
	maxAgentRequests = 8                       // maximum number of concurrent requests to the agent
	agentTimeout     = 30 * time.Second        // time limit for a request to the agent, including queueing
)

// Options configures the listener of a server and its connection to the agent.
type Options struct {
	Listen    string   // path of a Unix socket, or a loopback address such as 127.0.0.1:8025
	Socket    string   // the agent's control socket; the helpdesk socket is in the same directory
	ProxyUIDs []uint32 // user IDs of the reverse proxies that are trusted on a Unix socket
	Log       *slog.Logger

	// These apply only to the helpdesk UI, which also trusts any user that sends the reverse proxy's key.
	KeyDir        string // directory that CreateProxyKey has filled
	LockoutMarker string // path of the file that reports a proxy without the key; may be empty

	// OnListen is called with the login URL if the server listens on a TCP port. The URL contains the access key and
	// must not be logged.
	OnListen func(address string) error
}

// Server serves the helpdesk UI.
type Server struct {
	Options
	helpdeskClient, adminClient *control.Client
	status                      *statusCache
	questions                   questionStore
	requestSlots                chan struct{} // semaphore for requests to the agent
	accessKey                   string        // secret that authenticates users on a loopback port
	lockout                     lockoutMarker
}

// New returns a server for the helpdesk UI. Call Run to start it.
func New(o Options) *Server {
	const clientTimeout = 2 * agentTimeout // longer than agentTimeout, so that callAgent times out first
	helpdesk := control.NewClient(control.HelpdeskSocket(o.Socket).Path, clientTimeout)
	return &Server{
		Options:        o,
		helpdeskClient: helpdesk,
		adminClient:    control.NewClient(o.Socket, clientTimeout),
		status:         &statusCache{client: helpdesk, log: o.Log, timeout: statusTimeout},
		requestSlots:   make(chan struct{}, maxAgentRequests),
		accessKey:      rand.Text(),
		lockout:        lockoutMarker{path: o.LockoutMarker},
	}
}

// Run serves the helpdesk UI until ctx ends.
func (s *Server) Run(ctx context.Context) error {
	l, err := listen(s.Listen)
	if err != nil {
		return err
	}

	if l.Addr().Network() == "tcp" {
		if err := s.OnListen("http://" + l.Addr().String() + "/key/" + s.accessKey); err != nil {
			return errors.Join(err, l.Close())
		}
	}
	return runHTTPServer(ctx, l, s.Log, s.Handler())
}

// listen opens a loopback port or a Unix socket. The socket is world-writable, because the server identifies its
// clients by a key or by their peer credentials.
func listen(address string) (net.Listener, error) {
	if !strings.HasPrefix(address, "/") {
		addrPort, err := netip.ParseAddrPort(address)
		if err != nil || !addrPort.Addr().IsLoopback() {
			const help = "use a value such as 127.0.0.1:8025 or the path of a Unix socket; " +
				"for remote access, use a reverse proxy (see `mxshieldctl manual web`)"
			return nil, hint.New(help, "invalid listen address %.80q: must be a loopback IP address and port", address)
		}
		return net.Listen("tcp", address)
	}

	// Remove the stale socket of a killed server. If that fails, Listen reports an error.
	info, err := os.Lstat(address)
	if err == nil && info.Mode()&os.ModeSocket != 0 && !control.IsListening(address) {
		_ = os.Remove(address)
	}

	l, err := net.Listen("unix", address)
	if err != nil {
		return nil, err
	}
	if err := os.Chmod(address, 0o666); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

// runHTTPServer serves h on l until ctx ends, and then gives the open requests two seconds to finish.
func runHTTPServer(ctx context.Context, l net.Listener, log *slog.Logger, h http.Handler) error {
	server := &http.Server{
		Handler:           h,
		ReadHeaderTimeout: 5 * time.Second,
		ReadTimeout:       15 * time.Second,
		WriteTimeout:      agentTimeout + 20*time.Second,
		IdleTimeout:       30 * time.Second,
		MaxHeaderBytes:    16 << 10,
		ErrorLog:          slog.NewLogLogger(log.Handler(), slog.LevelDebug),
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			// The listener of package door, which limits the number of connections, wraps each one.
			if uid, known := door.PeerUID(c.(*door.Conn).Conn); known {
				return context.WithValue(ctx, peerUIDKey{}, uid)
			}
			return ctx
		},
	}

	log.Info("listening", "address", l.Addr().String())
	done := make(chan error, 1)
	go func() { done <- door.Serve(server, door.Listen(l, door.New(maxConns), nil)) }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
	}

	shutdownCtx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	if server.Shutdown(shutdownCtx) != nil {
		server.Close()
	}
	<-done
	return nil
}

// securityHeaders are set on every response. The referrer policy is same-origin rather than no-referrer, because the
// latter makes browsers withhold the Origin header (Fetch, "serializing a request origin"). CSRF protection relies on
// that header for older browsers.
var securityHeaders = map[string]string{
	"Content-Security-Policy": "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; " +
		"form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
	"X-Content-Type-Options":       "nosniff",
	"Referrer-Policy":              "same-origin",
	"Cross-Origin-Resource-Policy": "same-origin",
}

// protect wraps h so that every response has the securityHeaders, and cross-origin form submissions go to deny.
func protect(h, deny http.HandlerFunc) http.HandlerFunc {
	protection := http.NewCrossOriginProtection()
	protection.SetDenyHandler(deny)
	protected := protection.Handler(h)

	return func(w http.ResponseWriter, r *http.Request) {
		for name, value := range securityHeaders {
			w.Header().Set(name, value)
		}
		protected.ServeHTTP(w, r)
	}
}

const (
	contentTypeHTML = "text/html; charset=utf-8"
	contentTypeText = "text/plain; charset=utf-8"
)

// writePage sends a generated page, which browsers and proxies must not cache.
func writePage(w http.ResponseWriter, log *slog.Logger, status int, contentType string, body *bytes.Buffer) {
	w.Header().Set("Content-Type", contentType)
	w.Header().Set("Cache-Control", "no-store")
	w.WriteHeader(status)
	if _, err := body.WriteTo(w); err != nil {
		log.Debug("cannot send page", "error", err)
	}
}

// serveAsset serves a static file from the directory page.
func serveAsset(w http.ResponseWriter, r *http.Request, name string) {
	w.Header().Set("Cache-Control", "max-age=3600")
	http.ServeFileFS(w, r, assets, "page/"+name)
}

// redirect sends the browser to a relative URL. Unlike [http.Redirect], it keeps the URL relative, because the public
// URL is known only to the reverse proxy.
func redirect(w http.ResponseWriter, location string) {
	w.Header().Set("Location", location)
	w.WriteHeader(http.StatusSeeOther)
}

// callAgent waits for a free slot and calls request, which must query the agent. An agent that does not respond within
// agentTimeout counts as unreachable.
func (s *Server) callAgent(ctx context.Context, request func(ctx context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, agentTimeout)
	defer cancel()

	select {
	case s.requestSlots <- struct{}{}:
		defer func() { <-s.requestSlots }()
	case <-ctx.Done():
		return &control.Error{
			Status: http.StatusServiceUnavailable,
			Text:   "too many requests at the moment",
			Hint:   "try again in a moment",
		}
	}

	err := request(ctx)
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return fmt.Errorf("%w in time: %w", control.ErrUnreachable, err)
	}
	return err
}

// httpStatus returns the HTTP status code that err carries, or 503 if it has none.
func httpStatus(err error) int {
	if e, ok := errors.AsType[*control.Error](err); ok {
		return cmp.Or(e.Status, http.StatusServiceUnavailable)
	}
	return http.StatusServiceUnavailable
}
