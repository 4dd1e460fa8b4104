package control

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"path/filepath"
	"strings"
	"time"
)

// MaxComplaint is the number of bytes of a message that are read for a complaint. Clients can truncate the rest.
const MaxComplaint = 1 << 20

const (
	maxReporterLen   = 320              // maximum length of a reporter's name in bytes
	complaintTimeout = 20 * time.Second // time after which a complaint is finished in the background
)

// ComplainSocket returns the socket for scripts that forward users' spam complaints. It is in the same directory as the
// control socket.
func ComplainSocket(control string) Socket {
	return Socket{filepath.Join(filepath.Dir(control), "complain.sock"), "mxshield-complain", &complaintRights}
}

// complaintRights permits only the submission of complaints.
var complaintRights = Rights{
	routes:    []string{"POST /v1/complain"},
	deniedErr: Error{Status: http.StatusForbidden, Text: "permission denied: this socket only accepts complaints", Hint: "run other commands as root or as a member of the group mxshield"},
}

// Complaint is a user's report of unwanted mail from a source. Either its Address or its Text field is set. The text is
// the unwanted message itself, an email with that message attached, or a report in the Abuse Reporting Format (RFC
// 5965).
//
// A complaint is sent as POST /v1/complain?reporter=NAME&address=ADDR&not_spam=1&later=1, with the text as the body.
type Complaint struct {
	Address  netip.Addr // IP address that sent the unwanted mail
	Text     []byte     // unwanted message, or a report that contains it
	Reporter string     // the complaining user; empty means the calling user
	NotSpam  bool       // whether this withdraws an earlier complaint
	Later    bool       // whether to respond before the logs have been searched
}

// ComplaintResult is the response to POST /v1/complain.
type ComplaintResult struct {
	Words     string       `json:"words"`               // outcome of the complaint as a sentence
	Source    netip.Prefix `json:"source,omitzero"`     // client that sent the unwanted mail
	Reporters int          `json:"reporters,omitempty"` // number of users who complained about the client within a day
	Blocked   bool         `json:"blocked,omitempty"`   // whether the client is blocked
	Login     string       `json:"login,omitempty"`     // for a feedback loop report, the account that sent the message
}

// Complaints holds the complaint statistics in a Status.
type Complaints struct {
	Counted uint64            `json:"counted"`           // complaints counted since the agent started
	Sources int               `json:"sources"`           // clients with a complaint within the last day
	Reports uint64            `json:"reports,omitempty"` // feedback loop reports about local users since the agent started
	Refused map[string]uint64 `json:"refused,omitempty"` // rejected complaints by reason, since the agent started
	Waiting int               `json:"waiting,omitempty"` // complaints queued for a log search
}

// A ComplaintAgent is an [Agent] that accepts spam complaints.
type ComplaintAgent interface {
	// Complain processes a complaint. actor is the calling user.
	Complain(ctx context.Context, actor string, c Complaint) (ComplaintResult, error)
}

// registerComplaintRoute adds POST /v1/complain if the agent implements ComplaintAgent.
func (s *Server) registerComplaintRoute(mux *http.ServeMux) {
	agent, ok := s.agent.(ComplaintAgent)
	if !ok {
		return
	}
	s.handle(mux, "POST /v1/complain", func(r *http.Request) (any, error) {
		c, err := readComplaint(r)
		if err != nil {
			return nil, err
		}
		ctx, cancel := context.WithTimeout(r.Context(), complaintTimeout)
		defer cancel()
		return agent.Complain(ctx, credsFromContext(r.Context()).String(), c)
	})
}

func readComplaint(r *http.Request) (c Complaint, err error) {
	q := r.URL.Query()
	c = Complaint{
		Reporter: strings.TrimSpace(q.Get("reporter")),
		NotSpam:  q.Get("not_spam") == "1",
		Later:    q.Get("later") == "1",
	}
	if len(c.Reporter) > maxReporterLen {
		return c, badRequest("reporter name is too long", fmt.Sprintf("use at most %d bytes", maxReporterLen))
	}
	if t := q.Get("address"); t != "" {
		c.Address, err = parseAddr(t, "give the IP address that the message came from")
		return c, err
	}
	if c.Text, err = io.ReadAll(io.LimitReader(r.Body, MaxComplaint)); err != nil {
		return c, badRequest("cannot read the complaint: "+truncateError(err), "")
	}
	if len(strings.TrimSpace(string(c.Text[:min(len(c.Text), 1000)]))) == 0 {
		return c, badRequest("the complaint is empty", "give an IP address, or a message including its headers")
	}
	return c, nil
}
