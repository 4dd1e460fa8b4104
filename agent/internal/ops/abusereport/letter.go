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

// Sender is who reports, as the operator has written it.
type Sender struct {
	Address   string // answers and bounces go there
	Name      string // may be empty
	Signature string // may be empty
}

// Letter is a mail to an abuse desk.
type Letter struct {
	From    Sender
	To      string
	Time    time.Time
	Subject string
	Text    string
	XARF    []byte // empty: the log does not have all that it needs
}

// Write makes the mail about a source. others are more attackers in its network, which gets no other mail today.
func Write(e *Evidence, others []*Evidence, from Sender, to string, now time.Time) (*Letter, error) {
	deeds := e.deeds()
	if len(deeds) == 0 {
		return nil, errors.New("there is no evidence")
	}
	if !IsMailAddress(to) || !IsMailAddress(from.Address) {
		return nil, errors.New("a mail address is none")
	}
	l := &Letter{From: from, To: to, Time: now, XARF: xarf(e, from)}
	l.Subject = fmt.Sprintf("Abuse report: %s, %d %s", e.Source, deeds[0].times, deeds[0].words)
	var b strings.Builder
	say := func(format string, a ...any) { fmt.Fprintf(&b, format+"\n", a...) }
	say("Hello,")
	say("")
	say("%s attacks our mail server. You are the abuse contact of", e.Source)
	say("its network: please stop the attacks.")
	say("")
	say("Source:  %s", e.Source)
	if x := e.withPort(); x != nil {
		say("Port:    %d at %s", x.Port, stamp(x.Time))
	}
	say("Time:    %s", e.span())
	for i, d := range deeds {
		say("%-8s %d %s", [2]string{"What:", ""}[min(i, 1)], d.times, d.words)
	}
	if e.Source.Is6() {
		say("")
		say("The numbers are those of its whole /64.")
	}
	if len(e.Lines) > 0 {
		say("")
		say("Lines of our log, without names of people and hosts:")
		say("")
		for _, x := range e.Lines {
			say("%s %s", stamp(x.Time), x.Text)
		}
	}
	if len(others) > 0 {
		say("")
		say("Other attackers in %s:", Network(e.Source))
		say("")
		for _, o := range others {
			say("%s: %s", o.Source, o.summary())
		}
	}
	say("")
	say("We saw all of this ourselves. A person reads your answer.")
	say("")
	say("-- ")
	say("%s", from.sign())
	l.Text = b.String()
	return l, nil
}

// WriteSpam makes the mail about a spam that somebody here got. lines are what others may read of it.
func WriteSpam(source netip.Addr, at time.Time, lines []string, from Sender, to string, now time.Time) (*Letter, error) {
	if !IsMailAddress(to) || !IsMailAddress(from.Address) {
		return nil, errors.New("a mail address is none")
	}
	l := &Letter{From: from, To: to, Time: now, Subject: fmt.Sprintf("Abuse report: %s sent spam", source)}
	l.Text = fmt.Sprintf(`Hello,

%s sent spam to one of our users. You are the abuse contact of
its network: please stop it.

Source:  %s
Time:    %s

From its header, without the name of who got it:

%s

Our mail server took it from there. A person reads your answer.

-- 
%s
`, source, source, stamp(at), strings.Join(lines, "\n"), from.sign())
	return l, nil
}

// sign returns the end of a letter.
func (s Sender) sign() string {
	if sign := strings.TrimSpace(s.Signature); sign != "" {
		return sign
	}
	return strings.TrimSpace(s.Name + "\n" + s.Address)
}

// withPort returns the last line that has the port of the source.
func (e *Evidence) withPort() (last *maillog.Excerpt) {
	for i := range e.Lines {
		if x := &e.Lines[i]; x.Port != 0 && (last == nil || x.Time.After(last.Time)) {
			last = x
		}
	}
	return last
}

// Mail returns the letter as RFC 5322 and RFC 2045 want it.
func (l *Letter) Mail() []byte {
	b := notify.NewComposer(l.Time.UTC(), mail.Address{Name: l.From.Name, Address: l.From.Address}, l.To, l.Subject, NewName())
	if len(l.XARF) == 0 {
		return b.Text(l.Text)
	}
	parts := multipart.NewWriter(b)
	b.Header("MIME-Version", "1.0")
	b.Header("Content-Type", "multipart/mixed; boundary="+parts.Boundary())
	b.WriteString("\r\n")
	for _, p := range []struct{ kind, name, text string }{{notify.TextType, "", l.Text}, {"application/json", "xarf.json", string(l.XARF)}} {
		h := textproto.MIMEHeader{"Content-Type": {p.kind}, "Content-Transfer-Encoding": {"quoted-printable"}}
		if p.name != "" {
			h.Set("Content-Disposition", "attachment; filename="+p.name)
		}
		w, _ := parts.CreatePart(h) // a bytes.Buffer takes all
		notify.WriteQuoted(w, p.text)
	}
	_ = parts.Close()
	return b.Bytes()
}

// NewName returns a random name for a mail.
func NewName() string { return strings.ToLower(rand.Text()) }

// IsMailAddress says whether s is a plain mail address, and nothing that could change the header of a mail or the dialogue with a mail
// server.
func IsMailAddress(s string) bool {
	odd := func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune(`<>"(),:;\[]`, r) }
	if len(s) > 254 || strings.ContainsFunc(s, odd) {
		return false
	}
	a, err := mail.ParseAddress(s)
	return err == nil && a.Address == s
}
