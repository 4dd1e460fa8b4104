package web

import (
	"bytes"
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
var files embed.FS

var pages = template.Must(template.New("").Funcs(template.FuncMap{
	"text": control.Printable, "time": timeWords, "left": leftWords, "count": countWords, "offence": offenceWords, "marked": marked, "short": control.ShortPrefix, "date": dateWords,
}).ParseFS(files, "page/*.html"))

// page is what page.html shows.
type page struct {
	Visitor visitor
	Node    string
	Zone    string // of all times
	Text    string // what was asked
	Max     int    // bytes of it
	Problem *problem
	Answer  *answer
	Now     *overview
	Own     *own
}

// problem is an error for people.
type problem struct {
	Text, Hint string
	Away       string // set if the agent does not answer: what holds all the same
}

// security are the headers of every answer. The referrer stays, because browsers send no Origin without it (Fetch, "serializing a request
// origin"), and older ones are known by that.
var security = map[string]string{
	"Content-Security-Policy":      "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
	"X-Content-Type-Options":       "nosniff",
	"Referrer-Policy":              "same-origin",
	"Cross-Origin-Resource-Policy": "same-origin",
}

// Handler returns the page as a handler. All its links are relative, so that a web server may put it below any folder.
func (s *Server) Handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", s.with(s.home))
	mux.HandleFunc("POST /{$}", s.with(s.lookUp))
	mux.HandleFunc("GET /key/{key}", s.enter)
	mux.HandleFunc("GET /own", s.with(s.ownPage))
	mux.HandleFunc("POST /let-in", s.with(s.letIn))
	mux.HandleFunc("POST /block", s.with(s.block))
	for _, name := range []string{"style.css", "enter.js", "icon.svg"} {
		mux.HandleFunc("GET /"+name, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Cache-Control", "max-age=3600")
			http.ServeFileFS(w, r, files, "page/"+name)
		})
	}
	mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		s.fail(w, page{}, &control.Error{Status: http.StatusNotFound, Text: "there is no such page, so nothing was done", Hint: "begin with a look-up"})
	})
	cross := http.NewCrossOriginProtection()
	cross.SetDenyHandler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		s.fail(w, page{}, &control.Error{Status: http.StatusForbidden, Text: "another web site has sent this request, so nothing was done", Hint: "open this page and do it there"})
	}))
	safe := cross.Handler(mux)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		for name, v := range security {
			w.Header().Set(name, v)
		}
		safe.ServeHTTP(w, r)
	})
}

// with reads the form and finds out who asks.
func (s *Server) with(f func(http.ResponseWriter, *http.Request, page)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		v, err := s.visitorOf(r)
		if err != nil {
			s.fail(w, page{}, err)
			return
		}
		p := page{Visitor: v}
		r.Body = http.MaxBytesReader(w, r.Body, maxForm)
		if err := r.ParseForm(); err != nil {
			var long *http.MaxBytesError
			if errors.As(err, &long) {
				err = errTooLong
			} else {
				err = &control.Error{Status: http.StatusBadRequest, Text: "the browser sent a form that cannot be read"}
			}
			s.fail(w, p, err)
			return
		}
		f(w, r, p)
	}
}

// show sends a page. It is made before the first byte goes out, so that slow readers hold nothing but its text.
func (s *Server) show(w http.ResponseWriter, status int, p page) {
	p.Max, p.Zone = maxText, time.Now().Format("MST")
	var b bytes.Buffer
	if err := pages.ExecuteTemplate(&b, "page.html", p); err != nil {
		s.Log.Error("make the page", "error", err)
		http.Error(w, "the page cannot be made; the log of mxshield-web says why", http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.Header().Set("Cache-Control", "no-store")
	w.WriteHeader(status)
	if _, err := w.Write(b.Bytes()); err != nil {
		s.Log.Debug("send the page", "error", err)
	}
}

// fail shows an error, and what holds if it is that no agent answers.
func (s *Server) fail(w http.ResponseWriter, p page, err error) {
	p.Problem = s.problemOf(err)
	s.show(w, statusOf(err), p)
}

func (s *Server) problemOf(err error) *problem {
	switch {
	case errors.Is(err, fs.ErrPermission):
		return &problem{Text: "this page may not ask the agent for that", Hint: "`mxshieldctl manual web` tells whoever runs this host in which group the user of the page must be"}
	case !errors.Is(err, control.ErrUnreachable):
		return &problem{Text: err.Error(), Hint: hint.Of(err)}
	}
	_, _ = s.now.get() // which logs it
	return &problem{Text: "The agent does not answer", Away: s.now.stillHolds()}
}

// home answers what stands in the address of the page, or shows how things are.
func (s *Server) home(w http.ResponseWriter, r *http.Request, p page) {
	p.Text = strings.TrimSpace(r.Form.Get("q"))
	if name := r.Form.Get("asked"); name != "" {
		text, err := s.asked.find(name)
		if err != nil {
			s.fail(w, p, err)
			return
		}
		p.Text = text
	}
	if p.Text != "" {
		s.answer(w, r, p)
		return
	}
	now, err := s.now.get()
	if err != nil {
		s.fail(w, p, err)
		return
	}
	p.Node, p.Now = now.status.Node, overviewOf(now)
	s.show(w, http.StatusOK, p)
}

// lookUp sends the browser to the answer of a question. An address or a host's name stands in the address of that page, so that it can be
// sent to a colleague.
func (s *Server) lookUp(w http.ResponseWriter, r *http.Request, _ page) {
	text := strings.TrimSpace(r.PostForm.Get("text"))
	if len(text) < 256 && !strings.ContainsAny(text, "@ \t\r\n") {
		goTo(w, url.Values{"q": {text}})
		return
	}
	goTo(w, url.Values{"asked": {s.asked.keep(strings.ToValidUTF8(text[:min(len(text), maxText)], "?"))}})
}

// goTo sends the browser to the page. The address is relative: only the web server in front knows the whole one.
func goTo(w http.ResponseWriter, q url.Values) {
	w.Header().Set("Location", "./?"+q.Encode())
	w.WriteHeader(http.StatusSeeOther)
}

func (s *Server) answer(w http.ResponseWriter, r *http.Request, p page) {
	p.Text = strings.ToValidUTF8(p.Text[:min(len(p.Text), maxText)], "?")
	var a control.Answer
	err := s.ask(r.Context(), func(ctx context.Context) error {
		return s.desk.Post(ctx, "/v1/ask", control.AskRequest{Text: p.Text}, &a)
	})
	if err != nil {
		s.fail(w, p, err)
		return
	}
	p.Answer = answerOf(&a, p.Visitor)
	s.show(w, http.StatusOK, p)
}

// letIn ends the block of an address and keeps it allowed for a while.
func (s *Server) letIn(w http.ResponseWriter, r *http.Request, p page) {
	f := r.PostForm
	req := control.UnblockRequest{Prefixes: []string{f.Get("prefix")}, Allow: f.Get("for"), Ticket: f.Get("ticket"), Person: p.Visitor.Name, Reason: f.Get("note")}
	if req.Person == "" {
		req.Person = f.Get("person")
	}
	s.change(w, r, p, "/v1/unblock", req, url.Values{"q": {f.Get("prefix")}})
}

// block blocks an address by hand.
func (s *Server) block(w http.ResponseWriter, r *http.Request, p page) {
	f := r.PostForm
	reason := f.Get("note")
	if p.Visitor.Name != "" {
		reason = strings.TrimSpace(fmt.Sprintf("%s (by %s)", reason, p.Visitor.Name))
	}
	s.change(w, r, p, "/v1/block", control.BlockRequest{Prefix: f.Get("prefix"), For: f.Get("for"), Reason: reason}, url.Values{"q": {f.Get("prefix")}})
}

func (s *Server) change(w http.ResponseWriter, r *http.Request, p page, path string, req any, then url.Values) {
	var done control.Done
	err := s.ask(r.Context(), func(ctx context.Context) error {
		return s.client(p.Visitor).Post(ctx, path, req, &done)
	})
	p.Text = r.PostForm.Get("prefix")
	switch {
	case err != nil:
		s.fail(w, p, err)
	case done.Cluster != nil && len(done.Cluster.Unconfirmed) > 0:
		p.Problem = &problem{Text: p.Text + " is unblocked on this host", Hint: done.Cluster.String()}
		s.show(w, http.StatusOK, p)
	default:
		goTo(w, then)
	}
}
