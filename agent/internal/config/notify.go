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

// Notify is who gets messages, and how. Without a Mail, a Webhook and a Command nobody does.
type Notify struct {
	Mail    []string // addresses
	From    string   // empty: the agent chooses one
	SMTP    string   // host:port of the mail server that takes them
	Webhook string   // a URL. It is a secret: show nothing but its host
	Command string   // path of a program
}

type notifyFile struct {
	Mail    []string `yaml:"mail" alone:"yes"`
	From    string   `yaml:"from"`
	SMTP    string   `yaml:"smtp"`
	Webhook string   `yaml:"webhook"`
	Command string   `yaml:"command"`
}

const (
	maxNotified = 20
	usualSMTP   = "127.0.0.1:25"
)

// MailServer is the one that takes our mails, as host:port.
func (c *Config) MailServer() string { return cmp.Or(c.Notify.SMTP, usualSMTP) }

// notify checks the key notify.
func (c *checker) notify(f *notifyFile) {
	if f == nil {
		return
	}
	n := &c.cfg.Notify
	if len(f.Mail) > maxNotified {
		c.fault("$.notify.mail", "name a mailing list", "%d are too many: at most %d", len(f.Mail), maxNotified)
		return
	}
	for i, s := range f.Mail {
		at := "$.notify.mail[" + strconv.Itoa(i) + "]"
		if slices.Contains(n.Mail, s) {
			c.fault(at, "take one out", "%s stands there twice", s)
		} else if c.mailAddress(at, s) {
			n.Mail = append(n.Mail, s)
		}
	}
	if f.From != "" && c.mailAddress("$.notify.from", f.From) {
		n.From = f.From
	}
	if len(f.Mail) == 0 && (f.From != "" || f.SMTP != "" && c.cfg.Report.From == "") { // reports to abuse desks go through smtp, too
		c.fault("$.notify", "mail: [postmaster@example.org] names who gets them", "from and smtp are about mails, and nobody gets any")
	}
	if n.SMTP = usualSMTP; f.SMTP != "" {
		host, port, err := net.SplitHostPort(f.SMTP)
		if p, perr := strconv.ParseUint(port, 10, 16); err != nil || perr != nil || p == 0 || host == "" {
			c.fault("$.notify.smtp", "a host and a port such as mail.example.org:25", "%.80q is no place of a mail server", f.SMTP)
		}
		n.SMTP = f.SMTP
	}
	if f.Webhook != "" {
		// The fault does not repeat the URL: check is shown to others.
		if u, err := url.Parse(f.Webhook); err != nil || u.Scheme != "https" && u.Scheme != "http" || u.Hostname() == "" {
			c.fault("$.notify.webhook", "copy it from the chat's settings; it begins with https://", "this is no URL of a webhook")
		}
		n.Webhook = f.Webhook
	}
	if f.Command != "" && !filepath.IsAbs(f.Command) {
		c.fault("$.notify.command", "give the whole path of a program; it gets its arguments from the agent", "%.100q is no path", f.Command)
	}
	n.Command = f.Command
}

// mailAddress says whether s is a plain address, and else notes a fault.
func (c *checker) mailAddress(at, s string) bool {
	if !isMailAddress(s) {
		c.fault(at, "an address alone, such as postmaster@example.org", "%.100q is no mail address", s)
		return false
	}
	return true
}

// isMailAddress says whether s is a plain address. Others than ASCII ones need a mail server with SMTPUTF8 on the whole way.
func isMailAddress(s string) bool {
	a, err := mail.ParseAddress(s)
	odd := strings.ContainsFunc(s, func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune(`<>"`, r) })
	return err == nil && a.Address == s && !odd && len(s) <= 254
}
