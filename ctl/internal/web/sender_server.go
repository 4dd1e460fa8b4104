package web

import (
	"context"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// SenderServer serves the public page on which a blocked sender can see the reason for the block. The URL is in the
// SMTP reply that the sender received, and ends with a token. Because the page is public, it has its own listener and
// uses an agent socket that accepts only tokens.
//
// Virus scanners follow all links in a message, so opening the page lifts a block only if its DNSBL listing has ended.
// Any other block requires the page's button.
type SenderServer struct {
	Options
	agent              *control.Client
	requestSlots       chan struct{}
	overflowSlot       chan struct{} // serializes the requests that the limiter has neither admitted nor rejected
	limiter            rateLimiter
	now                func() time.Time // clock of the limiter
	policyCache        policyCache
	lastHeaderWarnHour atomic.Int64 // Unix hour of the last warning about a missing X-Forwarded-For header
	lastWarnMinute     atomic.Int64 // Unix minute of the last warning that the agent is unreachable
}

// DefaultSenderListen is the default socket path of the page for blocked senders.
const DefaultSenderListen = "/run/mxshield-sender/web.sock"

const senderAgentTimeout = 10 * time.Second // time limit for a request to the agent

// NewSenderServer returns a server for the page for blocked senders. It trusts X-Forwarded-For only from the users in
// o.ProxyUIDs. Call Run to start it.
func NewSenderServer(o Options) *SenderServer {
	return &SenderServer{
		Options:      o,
		agent:        control.NewClient(control.SenderSocket(o.Socket).Path, senderAgentTimeout),
		requestSlots: make(chan struct{}, maxAgentRequests),
		overflowSlot: make(chan struct{}, 1),
		now:          time.Now,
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
	t := negotiateLanguage(r)
	p, err := s.policy(r.Context())
	if err != nil {
		s.renderAgentError(w, t, err)
		return
	}
	if isLandingPath(name, p) {
		if whole != "" && !strings.HasSuffix(r.URL.Path, "/") { // relative links need the trailing slash
			http.Redirect(w, r, p.Page, http.StatusMovedPermanently)
			return
		}
		s.serveLanding(w, r, t, p)
		return
	}
	s.serveLink(w, r, t, p, strings.TrimRight(name, `.,;:!?>)]'"`)) // mail clients include trailing punctuation in the URL
}

// serveLink shows the block that a token refers to, or lifts it in response to a POST request.
func (s *SenderServer) serveLink(w http.ResponseWriter, r *http.Request, t *language, p *control.Policy, token string) {
	route := "/v1/own-block"
	from := s.visitorOf(r)
	if r.Method == http.MethodPost {
		route += "/end"
	}
	// A visitor over the limit is only delayed, because it may share its address with a client that guesses tokens.
	slots := s.requestSlots
	if s.limiter.admit(tokenLookup, from, s.now()) != admitted {
		slots = s.overflowSlot
	}
	var o control.OwnBlock
	switch err := s.post(r.Context(), slots, route, control.TokenRequest{Token: token}, &o); {
	case isNotFound(err):
		s.renderPage(w, http.StatusNotFound, t.noticePage(noticeInvalidLink))
	case err != nil:
		s.renderAgentError(w, t, err)
	case r.Method == http.MethodPost: // redirect, so that a reload does not resubmit the form
		w.Header().Set("Location", "./"+token)
		w.WriteHeader(http.StatusSeeOther)
	case s.limiter.admit(linkView, from, s.now()) == overLimit:
		s.renderRateLimited(w, t)
	default:
		s.renderTemplate(w, http.StatusOK, "sender.html", t.code, s.buildBlockDetailsPage(r, t, p, token, &o))
	}
}

// post sends a request to the agent as soon as one of slots is free.
func (s *SenderServer) post(ctx context.Context, slots chan struct{}, route string, request, response any) error {
	ctx, cancel := context.WithTimeout(ctx, senderAgentTimeout)
	defer cancel()
	select {
	case slots <- struct{}{}:
		defer func() { <-slots }()
		return s.agent.Post(ctx, route, request, response)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// isNotFound reports whether the agent responded with status 404, as it does for an invalid token.
func isNotFound(err error) bool { return httpStatus(err) == http.StatusNotFound }

func (s *SenderServer) renderAgentError(w http.ResponseWriter, t *language, err error) {
	if minute := time.Now().Unix() / 60; s.lastWarnMinute.Swap(minute) != minute {
		s.Log.Warn("cannot query the agent; the self-service page is unavailable", "error", err)
	}
	s.renderPage(w, http.StatusServiceUnavailable, t.noticePage(noticeAgentDown))
}

func (s *SenderServer) renderRateLimited(w http.ResponseWriter, t *language) {
	w.Header().Set("Retry-After", "60")
	s.renderPage(w, http.StatusTooManyRequests, t.noticePage(noticeRateLimited))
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
