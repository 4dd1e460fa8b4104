package control

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"strings"
	"time"
)

// MaxAsk is how many bytes of text a question may have. A bounce begins with what matters, so the rest can be cut off.
const MaxAsk = 256 << 10

const (
	maxAsks = 2                // questions that are answered at once
	askTime = 25 * time.Second // for one answer, waiting included
)

// AskRequest asks whether we refuse somebody's mail. Text is what the caller has: an address, a CIDR, the name of a host, a mail domain,
// a mail address, or a bounce, reply, header or log line.
type AskRequest struct {
	Text string `json:"text"`
}

// An AskAgent is an [Agent] that answers POST /v1/ask.
type AskAgent interface {
	Ask(ctx context.Context, text string) (Answer, error)
}

// AskResult says in one word what an [Answer] says.
type AskResult string

// The results. A client should treat others like Unclear.
const (
	ResultBlocked   AskResult = "blocked"   // mxshield blocks at least one of the senders
	ResultRefused   AskResult = "refused"   // mxshield blocks nobody, but the mail server here refused the mail, or lets it wait
	ResultFree      AskResult = "free"      // nobody is blocked, and no refusal was found
	ResultElsewhere AskResult = "elsewhere" // somebody else refused the mail
	ResultOwn       AskResult = "own"       // it is about one of our own addresses or names
	ResultUnclear   AskResult = "unclear"   // the text names nobody, or the DNS does not tell enough
)

// Answer is the answer to ask.
type Answer struct {
	Words   string        `json:"words"` // the sentence to read out to the caller
	Result  AskResult     `json:"result"`
	About   string        `json:"about"` // what was asked about: an address, a CIDR, a name, a mail address; "" for a longer text that names none
	Now     time.Time     `json:"now"`
	Senders []AskSender   `json:"senders"`            // who sends for it, the blocked ones first; at most 100
	More    int           `json:"more,omitempty"`     // how many senders were left out
	Refusal *Rejection    `json:"refusal,omitempty"`  // what the text says about who refused whom
	Passed  *LogFind      `json:"accepted,omitempty"` // the last mail that was accepted here
	Refused *LogFind      `json:"refused,omitempty"`  // the last refusal by the mail server here
	Logs    *LogsLookedAt `json:"logs,omitempty"`     // nil: no log was searched
	// PeersSearched are the other nodes whose logs were searched for a domain, and PeersNotSearched those that could not
	// answer. Logs.Bytes does not include them.
	PeersSearched    []string  `json:"peers_searched,omitempty"`
	PeersNotSearched []string  `json:"peers_not_searched,omitempty"`
	Passes           string    `json:"passes,omitempty"` // why packets of blocked senders pass at the moment, if they do
	LetIn            time.Time `json:"let_in,omitzero"`  // somebody let a sender in then, and no mail of it has come since
	Notes            []string  `json:"notes,omitempty"`  // what could not be found out, and what else to know
}

// AskSender is an address or network that sends for what was asked about.
type AskSender struct {
	Prefix  netip.Prefix `json:"prefix"`
	Name    string       `json:"name,omitempty"`
	Known   []string     `json:"known"` // how we know: address, spf, mx, text, mail_from (it used the name on a node of the cluster, and nothing proves that it may)
	Blocked bool         `json:"blocked"`
	Undo    string       `json:"undo,omitempty"` // the command that lets it in; for other programs: POST /v1/unblock with Prefix
	Why     *Why         `json:"why,omitempty"`  // everything about a blocked one
}

// Claimed says whether all that is known of a sender is that it used the name here. It may be a forger.
func (s *AskSender) Claimed() bool { return len(s.Known) == 1 && s.Known[0] == "mail_from" }

// Rejection is what a text says about a refused mail. Others wrote it, and nothing proves that it is true.
type Rejection struct {
	By     string `json:"by,omitempty"`   // the host that refused
	Ours   bool   `json:"ours"`           // that is us
	Whom   string `json:"whom,omitempty"` // the host that was refused
	Reply  string `json:"reply,omitempty"`
	Silent bool   `json:"silent,omitempty"` // there was no reply: nobody answered in time
}

// LogFind is a line of the mail server's log. Local parts of mail addresses are shortened.
type LogFind struct {
	Time   time.Time  `json:"time"`
	Source netip.Addr `json:"source,omitzero"`
	Words  string     `json:"words"` // "accepted", "user unknown", ...
	Line   string     `json:"line"`
	Log    string     `json:"log"` // the input that it stands in
	// Node is set if the line is in the log of a peer. Line and Log are then empty.
	Node string `json:"node,omitempty"`
}

// LogsLookedAt says what was searched.
type LogsLookedAt struct {
	Since time.Time `json:"since,omitzero"` // how far back; zero: not known
	Bytes int64     `json:"bytes"`
	Whole bool      `json:"whole"` // everything there is was searched; otherwise time or the allowed bytes ran out
}

// ask registers the route.
func (s *Server) ask(mux *http.ServeMux) {
	asks := make(chan struct{}, maxAsks)
	mux.HandleFunc("POST /v1/ask", func(w http.ResponseWriter, r *http.Request) {
		v, err := s.answer(r, w, asks)
		s.reply(w, v, err)
	})
}

func (s *Server) answer(r *http.Request, w http.ResponseWriter, asks chan struct{}) (any, error) {
	a, ok := s.agent.(AskAgent)
	if !ok {
		return nil, &Error{Status: http.StatusNotImplemented, Text: "this agent answers no questions about names and texts", Hint: "ask about the address"}
	}
	var q AskRequest
	d := json.NewDecoder(http.MaxBytesReader(w, r.Body, 6*MaxAsk+1000)) // JSON writes some characters as six
	d.DisallowUnknownFields()
	if err := d.Decode(&q); err != nil {
		return nil, bad("read the request: "+quoteErr(err), `it is {"text": "..."}`)
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return nil, bad("read the request: there is more than one JSON value", "")
	}
	switch {
	case len(q.Text) > MaxAsk:
		return nil, bad(fmt.Sprintf("the text has %d bytes, more than %d", len(q.Text), MaxAsk), "its first page is enough")
	case strings.TrimSpace(q.Text) == "":
		return nil, bad("the question is empty", "an address, a name, a mail address, or a bounce")
	}
	ctx, cancel := context.WithTimeout(r.Context(), askTime)
	defer cancel()
	select {
	case asks <- struct{}{}:
		defer func() { <-asks }()
	case <-ctx.Done():
		return nil, &Error{Status: http.StatusServiceUnavailable, Text: "too many questions at once", Hint: "try again in a moment; `why ADDR` is answered meanwhile"}
	}
	return a.Ask(ctx, q.Text)
}
