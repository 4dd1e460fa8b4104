package abusereport

import (
	"crypto/rand"
	"errors"
	"fmt"
	"mime/multipart"
	"net/mail"
	"net/netip"
	"net/textproto"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/internal/ops/notify"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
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

// ComposeReport returns the report mail about a source. The others parameter lists further attackers in the same
// network, which are included because only one mail a day is sent per network.
func ComposeReport(e *Evidence, others []*Evidence, from Sender, to string, now time.Time) (*Message, error) {
	offences := e.offences()
	if len(offences) == 0 {
		return nil, errors.New("no evidence to report")
	}
	if !IsMailAddress(to) || !IsMailAddress(from.Address) {
		return nil, errors.New("invalid sender or recipient email address")
	}
	m := &Message{From: from, To: to, Time: now, XARF: encodeXARF(e, from)}
	m.Subject = fmt.Sprintf("Abuse report: %s, %d %s", e.Source, offences[0].count, offences[0].description)
	var b strings.Builder
	writeLine := func(format string, a ...any) { fmt.Fprintf(&b, format+"\n", a...) }
	writeLine("Hello,")
	writeLine("")
	writeLine("%s is attacking our mail server. You are listed as the abuse", e.Source)
	writeLine("contact for its network. Please investigate and stop the attack.")
	writeLine("")
	writeLine("Source:  %s", e.Source)
	if x := e.lastLineWithPort(); x != nil {
		writeLine("Port:    %d at %s", x.Port, formatUTC(x.Time))
	}
	writeLine("Time:    %s", e.timeRange())
	for i, d := range offences {
		writeLine("%-8s %d %s", [2]string{"Events:", ""}[min(i, 1)], d.count, d.description)
	}
	if e.Source.Is6() {
		writeLine("")
		writeLine("These counts cover the whole /64 network.")
	}
	if len(e.Lines) > 0 {
		writeLine("")
		writeLine("Log excerpts (user and host names removed):")
		writeLine("")
		for _, x := range e.Lines {
			writeLine("%s %s", formatUTC(x.Time), x.Text)
		}
	}
	if len(others) > 0 {
		writeLine("")
		writeLine("Other attacking IP addresses in %s:", Network(e.Source))
		writeLine("")
		for _, o := range others {
			writeLine("%s: %s", o.Source, o.describeOffences())
		}
	}
	writeLine("")
	writeLine("All evidence comes from our own logs. Replies are read by a person.")
	writeLine("")
	writeLine("-- ")
	writeLine("%s", from.signatureText())
	m.Text = b.String()
	return m, nil
}

// ComposeSpamReport returns the report mail about a spam message that a local user received. lines are its redacted
// header lines.
func ComposeSpamReport(source netip.Addr, at time.Time, lines []string, from Sender, to string, now time.Time) (*Message, error) {
	if !IsMailAddress(to) || !IsMailAddress(from.Address) {
		return nil, errors.New("invalid sender or recipient email address")
	}
	m := &Message{From: from, To: to, Time: now, Subject: fmt.Sprintf("Abuse report: %s sent spam", source)}
	m.Text = fmt.Sprintf("Hello,\n\n%s sent spam to one of our users. You are listed as the abuse\ncontact for its network. Please investigate and stop the spam.\n\nSource:  %s\nTime:    %s\n\nMessage headers (recipient details removed):\n\n%s\n\nOur mail server received the message directly from this IP address.\nReplies are read by a person.\n\n-- \n%s\n", source, source, formatUTC(at), strings.Join(lines, "\n"), from.signatureText())
	return m, nil
}

// signatureText returns the configured signature, or else the sender's name and address.
func (s Sender) signatureText() string {
	if sign := strings.TrimSpace(s.Signature); sign != "" {
		return sign
	}
	return strings.TrimSpace(s.Name + "\n" + s.Address)
}

// lastLineWithPort returns the newest log excerpt that includes the source port.
func (e *Evidence) lastLineWithPort() (last *maillog.Excerpt) {
	for i := range e.Lines {
		if x := &e.Lines[i]; x.Port != 0 && (last == nil || x.Time.After(last.Time)) {
			last = x
		}
	}
	return last
}

// Encode returns the message in the format of RFC 5322 and RFC 2045.
func (m *Message) Encode() []byte {
	b := notify.NewComposer(m.Time.UTC(), mail.Address{Name: m.From.Name, Address: m.From.Address}, m.To, m.Subject, NewRandomID())
	if len(m.XARF) == 0 {
		return b.Text(m.Text)
	}
	parts := multipart.NewWriter(b)
	b.Header("MIME-Version", "1.0")
	b.Header("Content-Type", "multipart/mixed; boundary="+parts.Boundary())
	b.WriteString("\r\n")
	for _, p := range []struct{ kind, name, text string }{{notify.TextContentType, "", m.Text}, {"application/json", "xarf.json", string(m.XARF)}} {
		h := textproto.MIMEHeader{"Content-Type": {p.kind}, "Content-Transfer-Encoding": {"quoted-printable"}}
		if p.name != "" {
			h.Set("Content-Disposition", "attachment; filename="+p.name)
		}
		w, _ := parts.CreatePart(h) // writes to a bytes.Buffer cannot fail
		notify.WriteQuotedPrintable(w, p.text)
	}
	_ = parts.Close()
	return b.Bytes()
}

// NewRandomID returns a random identifier for a message or a draft.
func NewRandomID() string { return strings.ToLower(rand.Text()) }

// IsMailAddress reports whether s is a plain email address that cannot inject header fields or SMTP commands.
func IsMailAddress(s string) bool {
	isUnsafe := func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune(`<>"(),:;\[]`, r) }
	if len(s) > 254 || strings.ContainsFunc(s, isUnsafe) {
		return false
	}
	a, err := mail.ParseAddress(s)
	return err == nil && a.Address == s
}
