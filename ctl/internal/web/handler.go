package web

import (
	"bytes"
	"cmp"
	"context"
	"embed"
	"errors"
	"fmt"
	"html/template"
	"io/fs"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

//go:embed page
var assets embed.FS

var templates = template.Must(template.New("").Funcs(template.FuncMap{
	"text": control.Printable, "time": formatTime, "left": formatTimeSpan, "count": formatCount, "offence": describeOffence, "marked": backticksToHTML, "short": control.ShortPrefix, "date": formatDate,
	"action": describeAction, "peerState": describePeerState, "dnsblState": describeDNSBLState, "hasPenalty": HasPenalty,
}).ParseFS(assets, "page/*.html"))

// pageData is the template data for page.html.
type pageData struct {
	Visitor     visitor
	Node        string
	TimeZone    string // time zone of all displayed times
	Text        string // text that the user entered in the lookup form
	MaxTextSize int    // size limit for the lookup text, in bytes
	Problem     *errorView
	Answer      *answerView
	Overview    *overview
	Reputation  *reputationView
}

// errorView is an error as shown to the user.
type errorView struct {
	Text, Hint string
	OutageText string // how mail is filtered while the agent is down; otherwise empty
}

// securityHeaders are set on every response. The referrer policy is same-origin rather than no-referrer, because the
// latter makes browsers withhold the Origin header (Fetch, "serializing a request origin"). CSRF protection relies on
// that header for older browsers.
var securityHeaders = map[string]string{
	"Content-Security-Policy":      "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
	"X-Content-Type-Options":       "nosniff",
	"Referrer-Policy":              "same-origin",
	"Cross-Origin-Resource-Policy": "same-origin",
}

// Handler returns the HTTP handler of the helpdesk UI. All links are relative, so a reverse proxy may mount it under
// any path.
func (s *Server) Handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", s.withAuth(s.serveHome))
	mux.HandleFunc("POST /{$}", s.withAuth(s.serveLookup))
	mux.HandleFunc("GET /key/{key}", s.serveLogin)
	mux.HandleFunc("GET /own", s.withAuth(s.serveReputation))
	mux.HandleFunc("POST /let-in", s.withAuth(s.serveUnblock))
	mux.HandleFunc("POST /block", s.withAuth(s.serveBlock))
	for _, name := range []string{"style.css", "enter.js", "icon.svg"} {
		mux.HandleFunc("GET /"+name, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Cache-Control", "max-age=3600")
			http.ServeFileFS(w, r, assets, "page/"+name)
		})
	}
	mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		s.renderError(w, pageData{}, &control.Error{Status: http.StatusNotFound, Text: "page not found; nothing was changed", Hint: "start with a lookup in the field above"})
	})
	cross := http.NewCrossOriginProtection()
	cross.SetDenyHandler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		s.renderError(w, pageData{}, &control.Error{Status: http.StatusForbidden, Text: "this request came from another website, so nothing was changed", Hint: "open this page directly and try again"})
	}))
	safe := cross.Handler(mux)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		for name, v := range securityHeaders {
			w.Header().Set(name, v)
		}
		safe.ServeHTTP(w, r)
	})
}

// withAuth wraps a handler so that the user is authenticated and the form is parsed first.
func (s *Server) withAuth(f func(http.ResponseWriter, *http.Request, pageData)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		v, err := s.authenticate(r)
		if err != nil {
			s.renderError(w, pageData{}, err)
			return
		}
		p := pageData{Visitor: v}
		r.Body = http.MaxBytesReader(w, r.Body, maxFormSize)
		if err := r.ParseForm(); err != nil {
			var long *http.MaxBytesError
			if errors.As(err, &long) {
				err = errTooLong
			} else {
				err = &control.Error{Status: http.StatusBadRequest, Text: "the submitted form is invalid"}
			}
			s.renderError(w, p, err)
			return
		}
		f(w, r, p)
	}
}

// render sends a page. It executes the template into a buffer first, so that a slow client ties up only that buffer and
// not the page data.
func (s *Server) render(w http.ResponseWriter, status int, p pageData) {
	p.MaxTextSize, p.TimeZone = maxTextSize, time.Now().Format("MST")
	var b bytes.Buffer
	if err := templates.ExecuteTemplate(&b, "page.html", p); err != nil {
		s.Log.Error("cannot render page", "error", err)
		http.Error(w, "The page cannot be displayed. See the mxshield-web log for details.", http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.Header().Set("Cache-Control", "no-store")
	w.WriteHeader(status)
	if _, err := w.Write(b.Bytes()); err != nil {
		s.Log.Debug("cannot send page", "error", err)
	}
}

// renderError shows an error page. If the agent is unreachable, the page also explains how mail is filtered while it is
// down.
func (s *Server) renderError(w http.ResponseWriter, p pageData, err error) {
	p.Problem = s.newErrorView(err)
	s.render(w, httpStatus(err), p)
}

func (s *Server) newErrorView(err error) *errorView {
	switch {
	case errors.Is(err, fs.ErrPermission):
		return &errorView{
			Text: "this page does not have permission to send that request to the agent",
			Hint: "ask the server administrator to add the page's user to the required group; see `mxshieldctl manual web`",
		}
	case !errors.Is(err, control.ErrUnreachable):
		return &errorView{Text: err.Error(), Hint: hint.Of(err)}
	}
	_, _ = s.status.get() // refresh the status only so that the failure is logged
	return &errorView{Text: "The mxshield agent is not responding", OutageText: s.status.outageText()}
}

// serveHome shows the result of the lookup given in the URL, or the status overview if the URL has none.
func (s *Server) serveHome(w http.ResponseWriter, r *http.Request, p pageData) {
	p.Text = strings.TrimSpace(r.Form.Get("q"))
	if name := r.Form.Get("asked"); name != "" {
		text, err := s.questions.get(name)
		if err != nil {
			s.renderError(w, p, err)
			return
		}
		p.Text = text
	}
	if p.Text != "" {
		s.serveAnswer(w, r, p)
		return
	}
	now, err := s.status.get()
	if err != nil {
		s.renderError(w, p, err)
		return
	}
	p.Node, p.Overview = now.status.Node, newOverview(now)
	s.render(w, http.StatusOK, p)
}

// serveLookup handles the lookup form by redirecting the browser to the result page. An IP address or host name goes
// into the URL, so that the link can be shared with a colleague.
func (s *Server) serveLookup(w http.ResponseWriter, r *http.Request, _ pageData) {
	text := strings.TrimSpace(r.PostForm.Get("text"))
	if len(text) < 256 && !strings.ContainsAny(text, "@ \t\r\n") {
		redirectHome(w, url.Values{"q": {text}})
		return
	}
	redirectHome(w, url.Values{"asked": {s.questions.add(strings.ToValidUTF8(text[:min(len(text), maxTextSize)], "?"))}})
}

// redirectHome redirects to the home page with the query q. The redirect is relative, because the public URL is known
// only to the reverse proxy.
func redirectHome(w http.ResponseWriter, q url.Values) {
	w.Header().Set("Location", "./?"+q.Encode())
	w.WriteHeader(http.StatusSeeOther)
}

func (s *Server) serveAnswer(w http.ResponseWriter, r *http.Request, p pageData) {
	p.Text = strings.ToValidUTF8(p.Text[:min(len(p.Text), maxTextSize)], "?")
	var a control.Answer
	err := s.callAgent(r.Context(), func(ctx context.Context) error {
		return s.helpdeskClient.Post(ctx, "/v1/ask", control.AskRequest{Text: p.Text}, &a)
	})
	if err != nil {
		s.renderError(w, p, err)
		return
	}
	p.Answer = newAnswerView(&a, p.Visitor)
	s.render(w, http.StatusOK, p)
}

// serveUnblock unblocks an address and allowlists it for the chosen period.
func (s *Server) serveUnblock(w http.ResponseWriter, r *http.Request, p pageData) {
	f := r.PostForm
	req := control.UnblockRequest{
		Prefixes: []string{f.Get("prefix")},
		Allow:    f.Get("for"),
		Ticket:   f.Get("ticket"),
		Person:   p.Visitor.Name,
		Reason:   f.Get("note"),
	}
	req.Person = cmp.Or(req.Person, f.Get("person"))
	s.submitChange(w, r, p, "/v1/unblock", req, url.Values{"q": {f.Get("prefix")}})
}

// serveBlock adds a manual block for an address.
func (s *Server) serveBlock(w http.ResponseWriter, r *http.Request, p pageData) {
	f := r.PostForm
	reason := f.Get("note")
	if p.Visitor.Name != "" {
		reason = strings.TrimSpace(fmt.Sprintf("%s (by %s)", reason, p.Visitor.Name))
	}
	s.submitChange(w, r, p, "/v1/block", control.BlockRequest{Prefix: f.Get("prefix"), For: f.Get("for"), Reason: reason}, url.Values{"q": {f.Get("prefix")}})
}

func (s *Server) submitChange(w http.ResponseWriter, r *http.Request, p pageData, path string, req any, then url.Values) {
	var done control.Done
	err := s.callAgent(r.Context(), func(ctx context.Context) error {
		return s.clientFor(p.Visitor).Post(ctx, path, req, &done)
	})
	p.Text = r.PostForm.Get("prefix")
	switch {
	case err != nil:
		s.renderError(w, p, err)
	case done.Cluster != nil && len(done.Cluster.Unconfirmed) > 0:
		p.Problem = &errorView{Text: p.Text + " is unblocked on this server", Hint: done.Cluster.String()}
		s.render(w, http.StatusOK, p)
	default:
		redirectHome(w, then)
	}
}
