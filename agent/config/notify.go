package config

import (
	"cmp"
	"fmt"
	"net"
	"net/mail"
	"slices"
	"strconv"
)

// The agent notifies the operator of events that need attention, such as a compromised account. This file validates the
// section that says where the notifications go:
//
//	notify:
//	  mail: [postmaster@example.org]
//	  webhook: https://chat.example.org/hooks/SECRET
//	  command: /usr/local/bin/page-admin

// Notify holds the destinations of notifications. None are sent unless Mail, Webhook or Command is set.
type Notify struct {
	Mail    []string `yaml:"mail" alone:"yes"` // recipient email addresses
	From    string   `yaml:"from"`             // sender address; if empty, the agent chooses one
	SMTP    string   `yaml:"smtp"`             // host:port of the SMTP relay
	Webhook string   `yaml:"webhook"`          // webhook URL; it is a secret, so display only its host
	Command string   `yaml:"command"`          // path of a program to run for each notification
}

const (
	maxNotifyRecipients = 20
	defaultSMTPAddr     = "127.0.0.1:25"
)

// MailServer returns the host:port of the SMTP relay for the agent's outgoing mail.
func (n *Notify) MailServer() string { return cmp.Or(n.SMTP, defaultSMTPAddr) }

// checkNotify validates the notify section, which is nil if the file has none. It must run after checkReport.
func (c *checker) checkNotify(raw *Notify) {
	if raw == nil {
		return
	}

	notify := &c.cfg.Notify
	if len(raw.Mail) > maxNotifyRecipients {
		c.errorf("notify.mail", "use a mailing list",
			"too many recipients: %d (maximum %d)", len(raw.Mail), maxNotifyRecipients)
		return
	}
	for i, recipient := range raw.Mail {
		at := fmt.Sprintf("notify.mail[%d]", i)
		if slices.Contains(notify.Mail, recipient) {
			c.errorf(at, duplicateHint, "duplicate recipient %s", recipient)
		} else if c.checkMailAddress(at, recipient) {
			notify.Mail = append(notify.Mail, recipient)
		}
	}

	if raw.From != "" && c.checkMailAddress("notify.from", raw.From) {
		notify.From = raw.From
	}

	// notify.from serves only the mail to the recipients. So does notify.smtp, unless abuse reports are sent too.
	isSMTPOnlyForRecipients := raw.SMTP != "" && c.cfg.Report.From == ""
	needsRecipients := raw.From != "" || isSMTPOnlyForRecipients
	if needsRecipients && len(raw.Mail) == 0 {
		c.errorf("notify", "add recipients, as in mail: [postmaster@example.org]",
			"from and smtp have no effect without recipients in notify.mail")
	}

	notify.SMTP = cmp.Or(raw.SMTP, defaultSMTPAddr)
	if !isHostPort(notify.SMTP) {
		c.errorf("notify.smtp", "use a host and port such as mail.example.org:25",
			"invalid mail server address %.80q", raw.SMTP)
	}

	notify.Webhook = raw.Webhook
	if raw.Webhook != "" && !isWebURL(raw.Webhook) {
		// The error omits the URL, because the output of the check command may be shared.
		c.errorf("notify.webhook",
			"copy the URL from the webhook settings of your chat service; it starts with https://",
			"invalid webhook URL")
	}

	notify.Command = c.checkHook("notify.command", raw.Command)
}

// isHostPort reports whether s consists of a host and a nonzero port number.
func isHostPort(s string) bool {
	host, portText, err := net.SplitHostPort(s)
	if err != nil || host == "" {
		return false
	}
	port, err := strconv.ParseUint(portText, 10, 16)
	return err == nil && port != 0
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
	const maxLength = 254 // RFC 5321 4.5.3.1.3, without the angle brackets

	parsed, err := mail.ParseAddress(s)
	isBare := err == nil && parsed.Address == s
	return isBare && !hasUnsafeChar(s, `<>"`) && len(s) <= maxLength
}
