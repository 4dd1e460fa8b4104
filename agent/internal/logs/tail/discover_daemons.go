package tail

import (
	"bytes"
	"slices"
	"strings"
)

// A daemon is a mail server program whose log is looked for. Each server that package maillog reads has a row here.
type daemon struct {
	name  string
	users []string // other than root, as whom it writes its log; not those as whom programs of others run (nobody, vmail, dovenull)
	tags  []string // of its syslog lines; "postfix" stands for postfix/smtpd and postfix-in/smtpd too
	units []string // systemd units, for journalctl; only plain names match units that are started later
	files []string // logs that it writes itself, by default or by the config of a distribution or panel
}

// Indexes into daemons.
const (
	postfix = iota
	dovecot
	exim
	opensmtpd
	sendmail
	courier
	cyrus
)

// daemons are all mail servers that package maillog can read. The units and files are those of Debian, Ubuntu, RHEL, Fedora,
// openSUSE, Arch and Alpine packages, and of cPanel, DirectAdmin, Hestia and iRedMail.
var daemons = []daemon{
	postfix: {name: "Postfix", users: []string{"postfix"},
		tags:  []string{"postfix"},
		units: []string{"postfix.service", "postfix@-.service", "postfix*.service"}},
	dovecot: {name: "Dovecot", users: []string{"dovecot"},
		tags:  []string{"dovecot", "imap-login", "pop3-login", "managesieve-login", "submission-login"},
		units: []string{"dovecot.service", "dovecot*.service"},
		files: []string{"/var/log/dovecot.log", "/var/log/dovecot-info.log", "/var/log/dovecot/dovecot.log", "/var/log/dovecot/info.log"}},
	exim: {name: "Exim", users: []string{"Debian-exim", "exim", "mailnull"},
		tags:  []string{"exim", "exim4"},
		units: []string{"exim4.service", "exim.service", "exim*.service"},
		files: []string{"/var/log/exim4/mainlog", "/var/log/exim4/rejectlog", "/var/log/exim_mainlog", "/var/log/exim_rejectlog",
			"/var/log/exim/mainlog", "/var/log/exim/rejectlog", "/var/log/exim/main.log", "/var/log/exim/reject.log",
			"/var/spool/exim/log/mainlog", "/var/spool/exim/log/rejectlog"}},
	opensmtpd: {name: "OpenSMTPD", users: []string{"_smtpd", "smtpd", "opensmtpd"},
		tags:  []string{"smtpd", "opensmtpd"},
		units: []string{"opensmtpd.service", "smtpd.service", "opensmtpd*.service"}},
	sendmail: {name: "Sendmail", users: []string{"smmsp", "smmta"},
		tags:  []string{"sendmail", "sm"},
		units: []string{"sendmail.service", "sm-client.service", "sendmail*.service"}},
	courier: {name: "Courier", users: []string{"courier"},
		tags: []string{"courierd", "courieresmtpd", "courierimaplogin", "courierpop3login", "esmtpd", "imapd", "pop3d", "imaplogin", "pop3login"},
		units: []string{"courier.service", "courier-mta.service", "courier-mta-ssl.service", "courier-msa.service", "courier-imap.service",
			"courier-imap-ssl.service", "courier-pop.service", "courier-pop-ssl.service", "courier*.service", "esmtpd*.service"}},
	cyrus: {name: "Cyrus", users: []string{"cyrus"},
		tags:  []string{"cyrus", "imap", "imaps", "pop3", "pop3s", "timsieved"},
		units: []string{"cyrus-imapd.service", "cyrus-imap.service", "cyrus.service", "cyrus*.service"}},
}

// postfixParts are programs of Postfix. In front of them syslog_name may put any name: mx2/smtpd.
var postfixParts = []string{"smtpd", "smtp", "lmtp", "postscreen", "qmgr", "cleanup", "pickup", "master", "local", "virtual", "pipe", "bounce", "anvil"}

// MailUnits are the units of all mail servers, by whatever name a distribution gives them.
func MailUnits() []string { return unitsOf(func(int) bool { return true }) }

// mailUsers are the users other than root as whom mail servers write their logs.
func mailUsers() (users []string) {
	for _, d := range daemons {
		users = append(users, d.users...)
	}
	return users
}

func unitsOf(want func(int) bool) (units []string) {
	for i, d := range daemons {
		if want(i) {
			units = append(units, d.units...)
		}
	}
	return units
}

// ownerOf returns the mail server whose unit this is, -1 if it is none's.
func ownerOf(unit string) int {
	return slices.IndexFunc(daemons, func(d daemon) bool {
		return slices.ContainsFunc(d.units, func(u string) bool {
			stem, isPattern := strings.CutSuffix(u, "*.service")
			return u == unit || isPattern && strings.HasPrefix(unit, stem) && strings.HasSuffix(unit, ".service")
		})
	})
}

// writerOf returns the mail server that wrote a syslog line, by its tag, and the message; -1 if none did. It only serves to find
// out which log is whose, so it accepts any header that has a tag among its first words.
func writerOf(line []byte) (who int, message []byte) {
	rest := line
	for range 8 {
		rest = bytes.TrimLeft(rest, " ")
		word, after, _ := bytes.Cut(rest, []byte(" "))
		if len(word) == 0 {
			break
		}
		name := strings.TrimPrefix(string(word[:min(len(word), 100)]), "[") // metalog: [tag]
		name, _, _ = strings.Cut(name, "[")
		name = strings.TrimRight(name, ":]")
		if who = tagOwner(name); who >= 0 {
			return who, after
		}
		if word[len(word)-1] == ':' { // that was the tag
			break
		}
		rest = after
	}
	return -1, nil
}

func tagOwner(name string) int {
	if first, last, ok := strings.Cut(name, "/"); ok && first != "cyrus" {
		last = last[strings.LastIndexByte(last, '/')+1:]
		if slices.Contains(postfixParts, last) {
			return postfix
		}
	}
	return slices.IndexFunc(daemons, func(d daemon) bool {
		return slices.ContainsFunc(d.tags, func(tag string) bool {
			rest, ok := strings.CutPrefix(name, tag)
			return ok && (rest == "" || rest[0] == '/' || rest[0] == '-')
		})
	})
}
