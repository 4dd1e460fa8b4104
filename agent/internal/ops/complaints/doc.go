// Package complaints processes spam complaints and feedback reports. It parses them, looks up the message in the log
// (inbox.go), and counts who complained about whom. A complaint counts only if the log has the message.
//
//	text -> header and parts (mail.go) -> Received lines (received.go) -> who sent it (sender.go) -> Counter (counter.go)
//
// A text is a mail, a mail with another one attached, or a report in the Abuse Reporting Format (RFC 5965). Anybody may have written all of it.
// So Read only finds what the text claims: a client, and the ids under which a mail server here took its message. Whether that is true, the
// log has to say (package logsearch).
package complaints

import "fmt"

// Cause says why a complaint does not count. The names stand in JSON.
type Cause string

// The causes.
const (
	NoMail      Cause = "no_mail"      // the text is no mail
	NoComplaint Cause = "no_complaint" // a report about something else
	Elsewhere   Cause = "elsewhere"    // the mail did not come in by SMTP here
	OwnUser     Cause = "own_user"     // one of our own users or programs sent it
	NotInLog    Cause = "not_in_log"   // the log knows no such message of that client
	LogEnded    Cause = "log_ended"    // the mail is older than the log
	Forwarded   Cause = "forwarded"    // a provider reports mail that came from elsewhere and was only forwarded here
	ByList      Cause = "by_list"      // a mailing list or a program here sent the mail on
	Again       Cause = "again"        // the reporter has complained about the source today
	TooMany     Cause = "too_many"     // the reporter has complained about too many sources today, or too many complaints wait
)

// A Refusal is the error of a complaint that does not count.
type Refusal struct {
	Cause Cause
	Text  string
	Hint  string
}

func (r *Refusal) Error() string { return r.Text }

// HintText returns the hint, for package hint.
func (r *Refusal) HintText() string { return r.Hint }

func refuse(c Cause, hint, format string, args ...any) *Refusal {
	return &Refusal{c, fmt.Sprintf(format, args...), hint}
}
