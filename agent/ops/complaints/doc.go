// Package complaints processes spam complaints and feedback loop reports. An Inbox parses and queues them (intake.go),
// and looks up each message in the mail log (verify.go). If the log confirms the message, a complaint counts against
// its source (count_verified.go), and a report opens an incident (feedback.go).
//
//	input -> header and MIME parts (mime.go) -> client in the Received fields (parse.go) -> counter.go
//
// The input is a message, a message with another one attached or quoted (quoted_header.go), or a report in the Abuse
// Reporting Format (RFC 5965). All of it is untrusted. Parse therefore only extracts what the input claims: a client
// address and the queue IDs under which a local MTA accepted the message. Package logsearch verifies that claim against
// the log.
//
// In a cluster, a complaint that the local log does not confirm goes to the peers (forward.go, peers.go), and the
// complaints of all nodes add up (tally.go). A user can withdraw a complaint, which may end a block (withdrawal.go).
// A complaint is on disk before it is acknowledged (save.go).
package complaints

import "fmt"

// Cause is the reason why a complaint is rejected. Its values appear in JSON output.
type Cause string

// These are the causes for rejecting a complaint.
const (
	CauseNotMail         Cause = "no_mail"      // the input is not an email message
	CauseNotComplaint    Cause = "no_complaint" // the report is not about spam
	CauseNotReceivedHere Cause = "elsewhere"    // the message was not received here by SMTP
	CauseLocalSender     Cause = "own_user"     // a local user or program sent the message
	CauseNotInLog        Cause = "not_in_log"   // the log has no such message from that client
	CauseOlderThanLog    Cause = "log_ended"    // the message is older than the log
	CauseForwarded       Cause = "forwarded"    // a provider reports mail that this host only forwarded
	CauseMailingList     Cause = "by_list"      // a local mailing list or program resent the message
	CauseDuplicate       Cause = "again"        // the same user already complained about the source today
	CauseTooMany         Cause = "too_many"     // the user's daily complaint limit is reached, or the queue is full
)

// These ranks order the rejections of one complaint by several nodes. The submitter gets the highest.
const (
	rankNotFound = iota
	rankNotSearched
	rankRelayed // the node has found the message, but another may know its sender
	rankFinal   // no other node needs to be asked
)

func (c Cause) rank() int {
	switch c {
	case CauseLocalSender, CauseMailingList, CauseDuplicate, CauseTooMany:
		return rankFinal
	case CauseForwarded:
		return rankRelayed
	case CauseOlderThanLog:
		return rankNotSearched
	}
	return rankNotFound
}

// These hints accompany several rejections.
const (
	hintCheckAccounts = "run `mxshieldctl accounts` to check for compromised accounts"
	hintContactList   = "contact the owner of the mailing list"
	hintPassAddress   = "to complain about the sender of this message, pass its IP address"
	hintPassHeader    = `pass only the header of the spam, with ">" before each line`
)

// A RejectError explains why a complaint does not count.
type RejectError struct {
	Cause Cause  `json:"cause"`
	Text  string `json:"text"`
	Hint  string `json:"hint,omitempty"`
}

func (r *RejectError) Error() string { return r.Text }

// HintText returns the suggested remedy. Package hint calls it.
func (r *RejectError) HintText() string { return r.Hint }

func rejectf(c Cause, hint, format string, args ...any) *RejectError {
	return &RejectError{Cause: c, Text: fmt.Sprintf(format, args...), Hint: hint}
}
