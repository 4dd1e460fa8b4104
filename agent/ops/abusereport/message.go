package abusereport

import (
	"errors"
	"fmt"
	"mime/multipart"
	"net/mail"
	"net/netip"
	"net/textproto"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/ops/notify"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// Sender is the identity under which reports are sent, as configured by the operator.
type Sender struct {
	Address   string // receives replies and bounces
	Name      string // display name of the sender; may be empty
	Signature string // text that ends each report; may be empty
}

// Message is a report mail to an abuse contact.
type Message struct {
	From    Sender
	To      string
	Time    time.Time
	Subject string
	Text    string
	XARF    []byte // machine-readable attachment; empty if the log lacks data that XARF requires
}

var errInvalidAddress = errors.New("invalid sender or recipient email address")

// ComposeReport returns the mail that reports the attack in e to the abuse contact of the source's network. others
// holds the evidence against further attackers in that network. They are included because only one mail a day is sent
// about each network.
func ComposeReport(e *Evidence, others []*Evidence, from Sender, to string, now time.Time) (*Message, error) {
	offences := e.offences()
	if len(offences) == 0 {
		return nil, errors.New("no evidence to report")
	}
	if !IsMailAddress(to) || !IsMailAddress(from.Address) {
		return nil, errInvalidAddress
	}

	return &Message{
		From:    from,
		To:      to,
		Time:    now,
		Subject: fmt.Sprintf("Abuse report: %s, %s", e.Source, offences[0].text),
		Text:    reportText(e, others, from),
		XARF:    encodeXARF(e, from),
	}, nil
}

// ComposeSpamReport returns the report mail about a spam message that source delivered to a local user. headerLines are
// taken from the spam, and must already be redacted.
func ComposeSpamReport(
	source netip.Addr, receivedAt time.Time, headerLines []string, from Sender, to string, now time.Time,
) (*Message, error) {
	if !IsMailAddress(to) || !IsMailAddress(from.Address) {
		return nil, errInvalidAddress
	}

	header := strings.Join(headerLines, "\n")
	return &Message{
		From:    from,
		To:      to,
		Time:    now,
		Subject: fmt.Sprintf("Abuse report: %s sent spam", source),
		Text:    fmt.Sprintf(spamReportFormat, source, formatUTC(receivedAt), header, from.signatureText()),
	}, nil
}

// These texts open and close the report about an attack. Their arguments are the source and the signature.
const (
	reportOpeningFormat = `Hello,

%[1]s is attacking our mail server. You are listed as the abuse
contact for its network. Please investigate and stop the attack.

Source:  %[1]s
`
	reportClosingFormat = "\nAll evidence comes from our own logs. Replies are read by a person.\n\n-- \n%s\n"
)

// reportText returns the body of the report about an attack. The facts follow the opening in this form:
//
//	Source:  192.0.2.7
//	Port:    50412 at 2026-03-02 12:00:00 UTC
//	Time:    2026-03-02 11:59:00 UTC to 2026-03-02 12:00:00 UTC
//	Events:  6 failed logins
//	         2 delivery attempts to unknown recipients
func reportText(e *Evidence, others []*Evidence, from Sender) string {
	text := new(strings.Builder)
	fmt.Fprintf(text, reportOpeningFormat, e.Source)
	if line := e.lastLineWithPort(); line != nil {
		fmt.Fprintf(text, "Port:    %d at %s\n", line.Port, formatUTC(line.Time))
	}
	fmt.Fprintf(text, "Time:    %s\n", e.timeRange())
	label := "Events:"
	for _, offence := range e.offences() {
		fmt.Fprintf(text, "%-8s %s\n", label, offence.text)
		label = ""
	}

	if e.Source.Is6() {
		text.WriteString("\nThese counts cover the whole /64 network.\n")
	}
	if len(e.Lines) > 0 {
		text.WriteString("\nLog excerpts (user and host names removed):\n\n")
		for _, line := range e.Lines {
			fmt.Fprintln(text, formatUTC(line.Time), line.Text)
		}
	}
	if len(others) > 0 {
		fmt.Fprintf(text, "\nOther attacking IP addresses in %s:\n\n", Network(e.Source))
		for _, other := range others {
			fmt.Fprintf(text, "%s: %s\n", other.Source, other.describeOffences())
		}
	}

	fmt.Fprintf(text, reportClosingFormat, from.signatureText())
	return text.String()
}

// spamReportFormat is the body of a report about spam. Its arguments are the source, the time, the header lines and
// the signature.
const spamReportFormat = `Hello,

%[1]s sent spam to one of our users. You are listed as the abuse
contact for its network. Please investigate and stop the spam.

Source:  %[1]s
Time:    %[2]s

Message headers (recipient details removed):

%[3]s

Our mail server received the message directly from this IP address.
Replies are read by a person.
` + "\n-- \n%[4]s\n"

// signatureText returns the configured signature, or else the sender's name and address.
func (s Sender) signatureText() string {
	if signature := strings.TrimSpace(s.Signature); signature != "" {
		return signature
	}
	return strings.TrimSpace(s.Name + "\n" + s.Address)
}

// lastLineWithPort returns the newest log excerpt that includes the source port, or nil. A provider needs the port and
// its time to identify the customer behind a shared address.
func (e *Evidence) lastLineWithPort() (last *maillog.Excerpt) {
	for _, line := range e.Lines {
		if line.Port != 0 && (last == nil || line.Time.After(last.Time)) {
			last = &line
		}
	}
	return last
}

// Encode returns the message in the format of RFC 5322 and RFC 2045.
func (m *Message) Encode() []byte {
	from := mail.Address{Name: m.From.Name, Address: m.From.Address}
	composer := notify.NewComposer(m.Time.UTC(), from, m.To, m.Subject, notify.NewID())
	if len(m.XARF) == 0 {
		return composer.Text(m.Text)
	}

	parts := multipart.NewWriter(composer)
	composer.Header("MIME-Version", "1.0")
	composer.Header("Content-Type", "multipart/mixed; boundary="+parts.Boundary())
	composer.WriteString("\r\n")

	// The composer writes to memory, so these calls cannot fail.
	header := textproto.MIMEHeader{
		"Content-Type":              {notify.TextContentType},
		"Content-Transfer-Encoding": {"quoted-printable"},
	}
	body, _ := parts.CreatePart(header)
	notify.WriteQuotedPrintable(body, m.Text)

	header.Set("Content-Type", "application/json")
	header.Set("Content-Disposition", "attachment; filename=xarf.json")
	attachment, _ := parts.CreatePart(header)
	notify.WriteQuotedPrintable(attachment, string(m.XARF))

	_ = parts.Close()
	return composer.Bytes()
}

// IsMailAddress reports whether s is a plain email address that cannot inject header fields or SMTP commands.
func IsMailAddress(s string) bool {
	const maxLength = 254 // RFC 5321, section 4.5.3.1.3, without the angle brackets
	isUnsafe := func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune(`<>"(),:;\[]`, r) }
	if len(s) > maxLength || strings.ContainsFunc(s, isUnsafe) {
		return false
	}
	parsed, err := mail.ParseAddress(s)
	return err == nil && parsed.Address == s
}
