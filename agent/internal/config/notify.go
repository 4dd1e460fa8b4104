package config

import (
	"cmp"
	"net"
	"net/mail"
	"net/url"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// Notify holds the destinations of notifications. None are sent unless Mail, Webhook or Command is set.
type Notify struct {
	Mail    []string // recipient email addresses
	From    string   // sender address; if empty, the agent chooses one
	SMTP    string   // host:port of the SMTP relay
	Webhook string   // webhook URL; it is a secret, so display only its host
	Command string   // path of a program to run for each notification
}

type rawNotify struct {
	Mail    []string `yaml:"mail" alone:"yes"`
	From    string   `yaml:"from"`
	SMTP    string   `yaml:"smtp"`
	Webhook string   `yaml:"webhook"`
	Command string   `yaml:"command"`
}

const (
	maxNotifyRecipients = 20
	defaultSMTPAddr     = "127.0.0.1:25"
)

// MailServer returns the host:port of the SMTP relay for the agent's outgoing mail.
func (n *Notify) MailServer() string { return cmp.Or(n.SMTP, defaultSMTPAddr) }

// checkNotify validates the notify section.
func (c *checker) checkNotify(f *rawNotify) {
	if f == nil {
		return
	}
	n := &c.cfg.Notify
	if len(f.Mail) > maxNotifyRecipients {
		c.errorf("$.notify.mail", "use a mailing list", "too many recipients: %d (maximum %d)", len(f.Mail), maxNotifyRecipients)
		return
	}
	for i, s := range f.Mail {
		at := "$.notify.mail[" + strconv.Itoa(i) + "]"
		if slices.Contains(n.Mail, s) {
			c.errorf(at, duplicateHint, "duplicate recipient %s", s)
		} else if c.checkMailAddress(at, s) {
			n.Mail = append(n.Mail, s)
		}
	}
	if f.From != "" && c.checkMailAddress("$.notify.from", f.From) {
		n.From = f.From
	}
	// notify.smtp is valid without notification recipients if abuse reports use it.
	if len(f.Mail) == 0 && (f.From != "" || f.SMTP != "" && c.cfg.Report.From == "") {
		c.errorf("$.notify", "add recipients, as in mail: [postmaster@example.org]", "from and smtp have no effect without recipients in notify.mail")
	}
	n.SMTP = defaultSMTPAddr
	if f.SMTP != "" {
		host, port, err := net.SplitHostPort(f.SMTP)
		if p, perr := strconv.ParseUint(port, 10, 16); err != nil || perr != nil || p == 0 || host == "" {
			c.errorf("$.notify.smtp", "use a host and port such as mail.example.org:25", "invalid mail server address %.80q", f.SMTP)
		}
		n.SMTP = f.SMTP
	}
	if f.Webhook != "" {
		// The error omits the URL, because the output of the check command may be shared.
		if u, err := url.Parse(f.Webhook); err != nil || u.Scheme != "https" && u.Scheme != "http" || u.Hostname() == "" {
			c.errorf("$.notify.webhook", "copy the URL from the webhook settings of your chat service; it starts with https://", "invalid webhook URL")
		}
		n.Webhook = f.Webhook
	}
	if f.Command != "" && !filepath.IsAbs(f.Command) {
		c.errorf("$.notify.command", hookPathHint, "%.100q is not an absolute path", f.Command)
	}
	n.Command = f.Command
}

// checkMailAddress reports whether s is a bare email address, and records an error if it is not.
func (c *checker) checkMailAddress(at, s string) bool {
	if !isMailAddress(s) {
		c.errorf(at, "use a plain email address such as postmaster@example.org", "invalid email address %.100q", s)
		return false
	}
	return true
}

// isMailAddress reports whether s is a bare ASCII email address. A non-ASCII address would require SMTPUTF8 on every
// hop.
func isMailAddress(s string) bool {
	a, err := mail.ParseAddress(s)
	odd := strings.ContainsFunc(s, func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune(`<>"`, r) })
	return err == nil && a.Address == s && !odd && len(s) <= 254
}
