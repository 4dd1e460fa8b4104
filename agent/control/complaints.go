package control

import (
	"context"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"time"
)

// MaxComplaint is the number of bytes of a message that are read for a complaint. Clients can truncate the rest.
const MaxComplaint = 1 << 20

const (
	maxReporterLen   = 320              // maximum length of a reporter's name in bytes
	complaintTimeout = 20 * time.Second // time after which a complaint is finished in the background
)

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
	Reports uint64            `json:"reports,omitempty"` // feedback loop reports about local users since startup
	Refused map[string]uint64 `json:"refused,omitempty"` // rejected complaints by reason, since the agent started
	Waiting int               `json:"waiting,omitempty"` // complaints queued for a log search

	Forwarded   int              `json:"forwarded,omitempty"`   // complaints and reports that wait for a peer
	Unreachable []string         `json:"unreachable,omitempty"` // peers that they cannot reach, with the reasons
	Rejected    []RejectedReport `json:"rejected,omitempty"`    // last 100 rejected reports of a week, oldest first
}

// A RejectedReport is a report that no node could attribute to an account or a client.
type RejectedReport struct {
	Time   time.Time `json:"time"`   // when the report was rejected
	Reason string    `json:"reason"` // why it was rejected
}

func handleComplain(agent Agent, r *request) (any, error) {
	complaint, err := readComplaint(r)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(r.Context(), complaintTimeout)
	defer cancel()
	return agent.Complain(ctx, r.actor(), complaint)
}

// readComplaint returns the complaint in a request. It reads the body only if the request names no address.
func readComplaint(r *request) (complaint Complaint, err error) {
	params := r.URL.Query()
	complaint = Complaint{
		Reporter: strings.TrimSpace(params.Get("reporter")),
		NotSpam:  params.Get("not_spam") == "1",
		Later:    params.Get("later") == "1",
	}
	if len(complaint.Reporter) > maxReporterLen {
		return complaint, badRequest("reporter name is too long", fmt.Sprintf("use at most %d bytes", maxReporterLen))
	}

	if address := params.Get("address"); address != "" {
		complaint.Address, err = parseAddr(address, "give the IP address that the message came from")
		return complaint, err
	}

	complaint.Text, err = io.ReadAll(io.LimitReader(r.Body, MaxComplaint))
	if err != nil {
		return complaint, badRequest("cannot read the complaint: "+truncateError(err), "")
	}
	const maxLeadingSpace = 1000 // a text that begins with this much white space counts as empty
	beginning := string(complaint.Text[:min(len(complaint.Text), maxLeadingSpace)])
	if strings.TrimSpace(beginning) == "" {
		return complaint, badRequest("the complaint is empty", "give an IP address, or a message including its headers")
	}
	return complaint, nil
}
