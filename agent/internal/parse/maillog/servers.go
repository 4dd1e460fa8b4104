package maillog

import (
	"bytes"
	"strings"
)

// An MTA is a mail server whose log can be read.
type MTA uint8

// Auto stands for all of them.
const (
	Auto MTA = iota
	Postfix
	Exim
	Sendmail
	OpenSMTPD
	Dovecot
	Courier // and the logins of Cyrus
	Format  // a program that a file of package format describes
	PHP     // which says what its scripts send
	NumMTAs
)

var mtaNames = [NumMTAs]string{"auto", "postfix", "exim", "sendmail", "opensmtpd", "dovecot", "courier", "format", "php"}

// MTANames returns the names of all servers, MTAWords the same as a part of a sentence.
func MTANames() []string { return mtaNames[:] }
func MTAWords() string {
	return strings.Join(mtaNames[:NumMTAs-1], ", ") + " or " + mtaNames[NumMTAs-1]
}

// String returns the name as it stands in the config.
func (m MTA) String() string {
	if m < NumMTAs {
		return mtaNames[m]
	}
	return "unknown"
}

// ParseMTA is the reverse of String.
func ParseMTA(s string) (MTA, bool) {
	for m, n := range mtaNames {
		if n == s {
			return MTA(m), true
		}
	}
	return Auto, false
}

// mtaOf says which server writes under a syslog tag; Auto if none does.
func mtaOf(tag []byte) MTA {
	if bytes.IndexByte(tag, '/') > 0 {
		if has(tag, "cyrus/") {
			return Courier
		}
		return Postfix
	}
	switch string(tag) {
	case "plesk_saslauthd", "saslauthd":
		return Postfix
	case "exim", "exim4":
		return Exim
	case "dovecot", "dovecot-auth", "auth", "auth-worker", "imap-login", "pop3-login", "managesieve-login", "submission-login":
		return Dovecot
	case "smtpd", "opensmtpd":
		return OpenSMTPD
	case "sendmail":
		return Sendmail
	case "courieresmtpd", "courierd", "courieresmtp", "courierlocal", "esmtpd", "courierpop3login", "courierimaplogin", "imapd", "imapd-ssl", "pop3d", "pop3d-ssl", "imaplogin", "pop3login",
		"imap", "imaps", "pop3", "pop3s", "sieve", "timsieved":
		return Courier
	}
	switch {
	case has(tag, "sm-"):
		return Sendmail // sm-mta, sm-msp-queue, sm-acceptingconnections
	case has(tag, "exim"):
		return Exim // exim-in, exim4-daemon, ...
	}
	return Auto
}

// A role is what a tag says: the server, and for Postfix also the daemon and whether users log in there.
type role struct {
	mta        MTA
	daemon     daemon
	submission bool
}

func roleOf(tag []byte) role {
	if bytes.IndexByte(tag, '[') >= 0 {
		return role{} // not a program's name
	}
	r := role{mta: mtaOf(tag)}
	if i := bytes.LastIndexByte(tag, '/'); r.mta == Postfix && i > 0 {
		r.daemon, r.submission = daemonOf(tag[i+1:]), submission(tag[:i])
	} else if r.mta == Postfix {
		r.daemon = saslauthd
	}
	return r
}
