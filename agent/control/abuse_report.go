package control

import (
	"context"
	"encoding/json"
	"net/netip"
	"time"
)

// An abuse report is sent in two steps, so that the operator can read it first. The first request returns a draft with
// an ID, and the second one sends the draft with that ID.

// AbuseReport is an email to the abuse contact of a source's network.
type AbuseReport struct {
	Address netip.Addr      `json:"address"`           // IP address that is being reported
	From    string          `json:"from"`              // email address from which the report is sent
	To      string          `json:"to"`                // email address of the abuse contact
	By      string          `json:"by,omitempty"`      // source from which the abuse contact was obtained
	Subject string          `json:"subject"`           // subject of the email
	Lines   []string        `json:"lines"`             // body of the email
	XARF    json.RawMessage `json:"xarf,omitempty"`    // XARF attachment, if any
	Draft   string          `json:"draft"`             // ID for sending this draft; valid for ten minutes
	Earlier string          `json:"earlier,omitempty"` // why the report cannot be sent now; empty if it can
	Sent    time.Time       `json:"sent,omitzero"`     // when the email was sent; zero for a draft
	Says    string          `json:"says,omitempty"`    // the MTA's reply on accepting the email
}

// SendRequest is the body of POST /v1/report, which sends a previously drafted abuse report.
type SendRequest struct {
	Draft string `json:"draft"` // ID of the report to send, from AbuseReport.Draft
}

// AbuseIPDB is the result of looking up an address on AbuseIPDB.
type AbuseIPDB struct {
	Confidence int       `json:"confidence"`        // abuse confidence score in percent
	Reports    int       `json:"reports"`           // number of reports in the last 90 days
	Reporters  int       `json:"reporters"`         // number of users that reported the address
	Last       time.Time `json:"last,omitzero"`     // time of the latest report
	Problem    string    `json:"problem,omitempty"` // error text if the lookup failed
}

// AbuseIPDBStatus is the status of automatic reporting to AbuseIPDB.
type AbuseIPDBStatus struct {
	Sent    int       `json:"sent"`              // reports sent in the last 24 hours
	Waiting int       `json:"waiting"`           // number of reports queued for sending
	Problem string    `json:"problem,omitempty"` // why reports cannot be sent, if they cannot
	Next    time.Time `json:"next,omitzero"`     // time of the next retry

	Withdrawals       []netip.Addr `json:"withdrawals,omitempty"`        // addresses with a queued withdrawal
	WithdrawalProblem string       `json:"withdrawal_problem,omitempty"` // why withdrawals must wait, if they must
	NextWithdrawal    time.Time    `json:"next_withdrawal,omitzero"`     // time of the next retry of a withdrawal
}

// reportTimeout limits the time that an abuse report request waits for the Internet registries and the MTA. It is
// shorter than the timeout of mxshieldctl, so that the error can identify the slow server.
const reportTimeout = 25 * time.Second

func handleDraftReport(agent Agent, r *request) (any, error) {
	params := r.URL.Query()
	addr, err := parseAddr(params.Get("address"),
		"report one IP address in the range; each network is reported at most once a day")
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(r.Context(), reportTimeout)
	defer cancel()
	return agent.WriteReport(ctx, addr, params.Get("to"))
}

func handleDraftSpamReport(agent Agent, r *request) (any, error) {
	complaint, err := readComplaint(r) // the request has the same format as a complaint
	if err != nil {
		return nil, err
	}
	if complaint.Address.IsValid() {
		return nil, badRequest("the request must contain the spam message, including its headers", "")
	}

	ctx, cancel := context.WithTimeout(r.Context(), reportTimeout)
	defer cancel()
	return agent.WriteSpamReport(ctx, complaint.Text, r.URL.Query().Get("to"))
}

func handleSendReport(agent Agent, r *request, body SendRequest) (any, error) {
	ctx, cancel := context.WithTimeout(r.Context(), reportTimeout)
	defer cancel()
	return agent.SendReport(ctx, r.actor(), body.Draft)
}
