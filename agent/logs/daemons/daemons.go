// Package daemons lists the supported mail servers, with the users, syslog tags, systemd units and files by which
// their logs are recognized, and the names of their listening processes.
package daemons

import (
	"bytes"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A Daemon describes how to find the log of one mail server program.
type Daemon struct {
	Name string
	MTA  maillog.MTA // the parser of its lines
	// users lists the non-root accounts that the server's logging processes run as. It excludes accounts that also run
	// untrusted programs (nobody, vmail, dovenull).
	users []string
	tags  []string // syslog tags; "postfix" also matches postfix/smtpd and postfix-in/smtpd
	Units []string // systemd units for journalctl; patterns match only units that have already started
	Files []string // log files that the server writes itself, by default or as set by a distribution or hosting panel

	Processes []string // names of the processes that open its SMTP sockets
}

// These constants are indexes into All.
const (
	Postfix = iota
	Dovecot
	Exim
	OpenSMTPD
	Sendmail
	Courier
	Cyrus
)

// None is the index that stands for a program that is not a known mail server.
const None = -1

// All lists all mail servers whose logs package maillog can parse. The units and files are those of the Debian,
// Ubuntu, RHEL, Fedora, openSUSE, Arch and Alpine packages, and of cPanel, DirectAdmin, Hestia and iRedMail.
var All = []Daemon{
	Postfix: {
		Name:  "Postfix",
		MTA:   maillog.Postfix,
		users: []string{"postfix"},
		tags:  []string{"postfix"},
		Units: []string{"postfix.service", "postfix@-.service", "postfix*.service"},

		Processes: []string{"master"},
	},
	Dovecot: {
		Name:  "Dovecot",
		MTA:   maillog.Dovecot,
		users: []string{"dovecot"},
		tags:  []string{"dovecot", "imap-login", "pop3-login", "managesieve-login", "submission-login"},
		Units: []string{"dovecot.service", "dovecot*.service"},
		Files: []string{
			"/var/log/dovecot.log", "/var/log/dovecot-info.log",
			"/var/log/dovecot/dovecot.log", "/var/log/dovecot/info.log",
		},
	},
	Exim: {
		Name:  "Exim",
		MTA:   maillog.Exim,
		users: []string{"Debian-exim", "exim", "mailnull"},
		tags:  []string{"exim", "exim4"},
		Units: []string{"exim4.service", "exim.service", "exim*.service"},
		Files: []string{
			"/var/log/exim4/mainlog", "/var/log/exim4/rejectlog",
			"/var/log/exim_mainlog", "/var/log/exim_rejectlog",
			"/var/log/exim/mainlog", "/var/log/exim/rejectlog",
			"/var/log/exim/main.log", "/var/log/exim/reject.log",
			"/var/spool/exim/log/mainlog", "/var/spool/exim/log/rejectlog",
		},

		Processes: []string{"exim", "exim4"},
	},
	OpenSMTPD: {
		Name:  "OpenSMTPD",
		MTA:   maillog.OpenSMTPD,
		users: []string{"_smtpd", "smtpd", "opensmtpd"},
		tags:  []string{"smtpd", "opensmtpd"},
		Units: []string{"opensmtpd.service", "smtpd.service", "opensmtpd*.service"},

		Processes: []string{"smtpd"},
	},
	Sendmail: {
		Name:  "Sendmail",
		MTA:   maillog.Sendmail,
		users: []string{"smmsp", "smmta"},
		tags:  []string{"sendmail", "sm"},
		Units: []string{"sendmail.service", "sm-client.service", "sendmail*.service"},

		Processes: []string{"sendmail", "sendmail-mta"},
	},
	Courier: {
		Name:  "Courier",
		MTA:   maillog.Courier,
		users: []string{"courier"},
		tags: []string{
			"courierd", "courieresmtpd", "courierimaplogin", "courierpop3login",
			"esmtpd", "imapd", "pop3d", "imaplogin", "pop3login",
		},
		Units: []string{
			"courier.service", "courier-mta.service", "courier-mta-ssl.service", "courier-msa.service",
			"courier-imap.service", "courier-imap-ssl.service", "courier-pop.service", "courier-pop-ssl.service",
			"courier*.service", "esmtpd*.service",
		},

		Processes: []string{"couriertcpd"},
	},
	Cyrus: {
		Name:  "Cyrus",
		MTA:   maillog.Courier,
		users: []string{"cyrus"},
		tags:  []string{"cyrus", "imap", "imaps", "pop3", "pop3s", "timsieved"},
		Units: []string{"cyrus-imapd.service", "cyrus-imap.service", "cyrus.service", "cyrus*.service"},
	},
}

// postfixPrograms lists Postfix's daemon programs. In a syslog tag they can have any prefix, set by syslog_name, as in
// mx2/smtpd.
var postfixPrograms = []string{
	"smtpd", "smtp", "lmtp", "postscreen", "qmgr", "cleanup", "pickup", "master", "local", "virtual", "pipe", "bounce",
	"anvil",
}

// scanners describes the programs whose lines show what has become of a message.
var scanners = Daemon{
	users: []string{"pmg-smtp-filter"},
	Units: []string{"mailscanner.service", "pmg-smtp-filter.service"},
}

// formatServers describes the SMTP servers that have a format file in place of a parser.
var formatServers = Daemon{
	MTA:       maillog.Format,
	Processes: []string{"chasquid", "maddy", "mox", "stalwart", "stalwart-mail"},
}

// ByProcess returns the mail server for each name of a process that opens SMTP sockets.
func ByProcess() map[string]maillog.MTA {
	servers := map[string]maillog.MTA{}
	for _, d := range append([]Daemon{formatServers}, All...) {
		for _, name := range d.Processes {
			servers[name] = d.MTA
		}
	}
	return servers
}

// Units returns the systemd units of the scanners and of all mail servers except the given ones, under the names that
// the various distributions use.
func Units(except ...int) []string {
	units := slices.Clone(scanners.Units)
	for server, d := range All {
		if !slices.Contains(except, server) {
			units = append(units, d.Units...)
		}
	}
	return units
}

// ForUnit returns the index in All of the mail server that owns a systemd unit, or None.
func ForUnit(unit string) int {
	return slices.IndexFunc(All, func(d Daemon) bool {
		return slices.ContainsFunc(d.Units, func(pattern string) bool {
			matches, _ := filepath.Match(pattern, unit) // the patterns in All are valid
			return matches
		})
	})
}

// maxHeaderWords is the number of words at the start of a line that may hold its syslog tag.
const maxHeaderWords = 8

// ForLine returns the index in All of the mail server that wrote a syslog line, or None, along with the message text.
// It is used only for discovery, so it accepts any header that has a known tag among its first words. For example, the
// tag postfix/smtpd identifies Postfix in each of these lines:
//
//	Jan 31 12:00:00 mx1 postfix/smtpd[7]: connect from unknown[192.0.2.1]
//	<22>1 2026-01-31T12:00:00Z mx1 postfix/smtpd 7 - - connect from unknown[192.0.2.1]
//	Jan 31 12:00:00 [postfix/smtpd] connect from unknown[192.0.2.1]
func ForLine(line []byte) (server int, message []byte) {
	rest := line
	for range maxHeaderWords {
		rest = bytes.TrimLeft(rest, " ")
		word, after, _ := bytes.Cut(rest, []byte(" "))
		if len(word) == 0 {
			break
		}

		// Reduce "postfix/smtpd[7]:" to "postfix/smtpd".
		const maxTagLen = 100
		tag := strings.TrimPrefix(string(word[:min(len(word), maxTagLen)]), "[") // metalog writes the tag as [tag]
		tag, _, _ = strings.Cut(tag, "[")
		tag = strings.TrimRight(tag, ":]")
		server = ForTag(tag)
		if server != None {
			return server, after
		}

		if word[len(word)-1] == ':' { // this word was the tag, and it is not a known one
			if IsDovecotInstance(word, after) {
				return Dovecot, after
			}
			break
		}
		rest = after
	}
	return None, nil
}

// IsDovecotInstance reports whether a syslog tag is Dovecot's instance_name. As in package maillog, a name that does
// not contain "dovecot" must lack a PID and precede the message of a login or auth process.
func IsDovecotInstance(tag, message []byte) bool {
	if bytes.Contains(bytes.ToLower(tag), []byte("dovecot")) {
		return true
	}
	return bytes.IndexByte(tag, '[') < 0 && dovecotServicePattern.Match(message)
}

var dovecotServicePattern = regexp.MustCompile(`^((imap|pop3|managesieve|submission)-login|auth|auth-worker)(: |\()`)

// ForTag returns the index in All of the mail server that uses a syslog tag, or None.
func ForTag(name string) int {
	// Postfix is recognized by the program after the last slash. Cyrus has programs with the same names, such as lmtp.
	if prefix, program, ok := strings.Cut(name, "/"); ok && prefix != "cyrus" {
		program = program[strings.LastIndexByte(program, '/')+1:]
		if slices.Contains(postfixPrograms, program) {
			return Postfix
		}
	}

	return slices.IndexFunc(All, func(d Daemon) bool {
		return slices.ContainsFunc(d.tags, func(tag string) bool {
			rest, ok := strings.CutPrefix(name, tag)
			return ok && (rest == "" || rest[0] == '/' || rest[0] == '-')
		})
	})
}
