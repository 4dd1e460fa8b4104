package web

import (
	"context"
	"errors"
	"hash/maphash"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/door"
)

// SenderServer serves the public page on which a blocked sender can see the reason for the block. The URL is in the
// SMTP reply that the sender received, and ends with a token. Because the page is public, it has its own listener and
// uses an agent socket that accepts only tokens.
//
// Opening the page changes nothing, because virus scanners follow all links in a message. Only the page's button lifts
// a block.
type SenderServer struct {
	Options
	agent        *control.Client
	requestSlots chan struct{}
	limiter      rateLimiter
	policyCache  policyCache
	// guessingMu serializes the requests from networks that have sent many invalid tokens.
	guessingMu     sync.Mutex
	lastWarnMinute atomic.Int64 // Unix minute of the last warning that the agent is unreachable
}

// DefaultSenderListen is the default socket path of the page for blocked senders.
const DefaultSenderListen = "/run/mxshield-sender/web.sock"

const senderAgentTimeout = 10 * time.Second // time limit for a request to the agent

// NewSenderServer returns a server for the page for blocked senders. It trusts X-Forwarded-For only from the users in
// o.ProxyUIDs. Call Run to start it.
func NewSenderServer(o Options) *SenderServer {
	return &SenderServer{
		Options: o, agent: control.NewClient(control.SenderSocket(o.Socket).Path, senderAgentTimeout), requestSlots: make(chan struct{}, maxAgentRequests),
		limiter: rateLimiter{seed: maphash.MakeSeed()},
	}
}

// Run serves the page for blocked senders until ctx ends.
func (s *SenderServer) Run(ctx context.Context) error {
	l, err := listen(s.Listen)
	if err != nil {
		return err
	}
	return runHTTPServer(ctx, l, s.Log, s.Handler())
}

// Handler returns the HTTP handler of the page for blocked senders. It uses only the last path segment, so a reverse
// proxy may mount it under any path.
func (s *SenderServer) Handler() http.Handler {
	cross := http.NewCrossOriginProtection()
	cross.SetDenyHandler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.renderPage(w, http.StatusForbidden, negotiateLanguage(r).noticePage(noticeCrossSite))
	}))
	safe := cross.Handler(http.HandlerFunc(s.serveRequest))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		for name, v := range securityHeaders {
			w.Header().Set(name, v)
		}
		w.Header().Set("X-Robots-Tag", "noindex")
		safe.ServeHTTP(w, r)
	})
}

func (s *SenderServer) serveRequest(w http.ResponseWriter, r *http.Request) {
	whole := strings.TrimRight(r.URL.Path, "/")
	name := whole[strings.LastIndexByte(whole, '/')+1:]
	read := r.Method == http.MethodGet || r.Method == http.MethodHead
	switch {
	case !read && r.Method != http.MethodPost:
		w.Header().Set("Allow", "GET, HEAD, POST")
		http.Error(w, "Method not allowed", http.StatusMethodNotAllowed)
		return
	case read && (name == "style.css" || name == "icon.svg"):
		w.Header().Set("Cache-Control", "max-age=3600")
		http.ServeFileFS(w, r, assets, "page/"+name)
		return
	}
	if p := s.policy(r.Context()); isLandingPath(name, p) {
		if whole != "" && !strings.HasSuffix(r.URL.Path, "/") { // relative links need the trailing slash
			http.Redirect(w, r, p.Page, http.StatusMovedPermanently)
			return
		}
		s.serveLanding(w, r, p)
		return
	}
	t, from := negotiateLanguage(r), clientNetwork(r)
	token := strings.TrimRight(name, `.,;:!?>)]'"`) // mail clients include trailing punctuation in the URL
	release, ok := s.admitRequest(token, from, time.Now())
	if !ok {
		w.Header().Set("Retry-After", "60")
		s.renderPage(w, http.StatusTooManyRequests, t.noticePage(noticeRateLimited))
		return
	}
	defer release()
	o, err := s.fetchOrLiftBlock(r.Context(), token, !read)
	switch {
	case isNotFound(err):
		s.limiter.recordInvalidToken(from)
		s.renderPage(w, http.StatusNotFound, t.noticePage(noticeInvalidLink))
	case err != nil:
		s.renderAgentError(w, t, err)
	case read:
		s.renderTemplate(w, http.StatusOK, "sender.html", t.code, s.buildBlockDetailsPage(r, t, token, &o))
	default: // redirect, so that a reload does not resubmit the form
		w.Header().Set("Location", "./"+token)
		w.WriteHeader(http.StatusSeeOther)
	}
}

// admitRequest reports whether a request for a link token may proceed, and returns a function to call when the request
// is done. A network that has sent many invalid tokens is limited to one request at a time. It is not rejected
// outright, because it may also contain a client with a valid token, which only the agent can recognize.
func (s *SenderServer) admitRequest(token, network string, now time.Time) (release func(), ok bool) {
	opens, isGuessing := s.limiter.allowToken(token, network, now)
	switch {
	case !opens || isGuessing && !s.guessingMu.TryLock():
		return nil, false
	case isGuessing:
		return s.guessingMu.Unlock, true
	}
	return func() {}, true
}

// fetchOrLiftBlock asks the agent for the block that a token refers to. If lift is true, it also asks the agent to lift
// the block.
func (s *SenderServer) fetchOrLiftBlock(ctx context.Context, token string, lift bool) (o control.OwnBlock, err error) {
	ctx, cancel := context.WithTimeout(ctx, senderAgentTimeout)
	defer cancel()
	select {
	case s.requestSlots <- struct{}{}:
		defer func() { <-s.requestSlots }()
	case <-ctx.Done():
		return o, ctx.Err()
	}
	route := "/v1/own-block"
	if lift {
		route += "/end"
	}
	return o, s.agent.Post(ctx, route, control.TokenRequest{Token: token}, &o)
}

// isNotFound reports whether the agent responded with status 404, as it does for an invalid token.
func isNotFound(err error) bool {
	var e *control.Error
	return errors.As(err, &e) && e.Status == http.StatusNotFound
}

func (s *SenderServer) renderAgentError(w http.ResponseWriter, t *language, err error) {
	if minute := time.Now().Unix() / 60; s.lastWarnMinute.Swap(minute) != minute {
		s.Log.Warn("cannot query the agent; the self-service page is unavailable", "error", err)
	}
	s.renderPage(w, http.StatusServiceUnavailable, t.noticePage(noticeAgentDown))
}

func (s *SenderServer) renderPage(w http.ResponseWriter, status int, p senderPage) {
	s.renderTemplate(w, status, "sender.html", p.Lang, blockDetailsPage{senderPage: p})
}

func (s *SenderServer) writeResponse(w http.ResponseWriter, status int, contentType, lang string, body []byte) {
	h := w.Header()
	h.Set("Content-Type", contentType)
	h.Set("Content-Language", lang)
	h.Set("Vary", "Accept-Language, Accept")
	h.Set("Cache-Control", "no-store")
	w.WriteHeader(status)
	if _, err := w.Write(body); err != nil {
		s.Log.Debug("cannot send page", "error", err)
	}
}

// clientNetwork returns the client's /24 or /48. It returns "" if the reverse proxy sends no address, in which case all
// visitors count as one network.
func clientNetwork(r *http.Request) string {
	if a := forwardedFor(r); a.IsValid() {
		return door.ClientAt(a).Net
	}
	return ""
}

// rateLimiter counts, per minute, the requests for each token and the invalid tokens from each network. Keys are hashed
// into fixed arrays, so two keys may share a counter.
type rateLimiter struct {
	seed maphash.Seed

	mu               sync.Mutex // guards the fields below
	minute           int64
	requests         [1 << 16]uint8 // requests in this minute, by hash of the token or visitor
	invalidByNetwork [1 << 16]uint8 // invalid token counts by hash of the network
	invalidTotal     int            // number of invalid tokens from all networks in this minute
}

const (
	maxRequestsPerToken = 30
	// maxInvalidTokensPerNetwork is the number of invalid tokens per minute at which a network is considered to be
	// guessing tokens.
	maxInvalidTokensPerNetwork = 30
	// maxInvalidTokensTotal is a threshold for invalid tokens per minute from all networks together. Once it is
	// reached, any network that sends even one invalid token is considered to be guessing tokens.
	maxInvalidTokensTotal = 1200
)

// allowToken counts a request for a token. It reports whether the request is within the limit, and whether the network
// has sent too many invalid tokens.
func (l *rateLimiter) allowToken(token, network string, now time.Time) (ok, isGuessing bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.resetIfNewMinuteLocked(now)
	limit := uint8(maxInvalidTokensPerNetwork)
	if l.invalidTotal >= maxInvalidTokensTotal {
		limit = 1
	}
	isGuessing = l.invalidByNetwork[l.counterIndex(network)] >= limit
	return l.allowLocked(token, maxRequestsPerToken), isGuessing
}

// allow counts a request for key, and reports whether it is within the limit per minute.
func (l *rateLimiter) allow(key string, limit uint8, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.resetIfNewMinuteLocked(now)
	return l.allowLocked(key, limit)
}

func (l *rateLimiter) resetIfNewMinuteLocked(now time.Time) {
	if m := now.Unix() / 60; m != l.minute {
		l.minute, l.invalidTotal = m, 0
		clear(l.requests[:])
		clear(l.invalidByNetwork[:])
	}
}

func (l *rateLimiter) allowLocked(key string, limit uint8) bool {
	n := &l.requests[l.counterIndex(key)]
	if *n >= limit {
		return false
	}
	*n++
	return true
}

// recordInvalidToken counts an invalid token from a network.
func (l *rateLimiter) recordInvalidToken(network string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.invalidTotal++
	if n := &l.invalidByNetwork[l.counterIndex(network)]; *n < maxInvalidTokensPerNetwork {
		*n++
	}
}

func (l *rateLimiter) counterIndex(key string) uint16 { return uint16(maphash.String(l.seed, key)) }
