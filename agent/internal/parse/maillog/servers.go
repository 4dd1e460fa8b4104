package maillog

import (
	"bytes"
	"strings"
)

// An MTA identifies a mail server whose log format is supported.
type MTA uint8

// These are the supported servers. Auto selects all of them.
const (
	Auto MTA = iota
	Postfix
	Exim
	Sendmail
	OpenSMTPD
	Dovecot
	Courier // also covers Cyrus logins
	Format  // a program described by a user-defined format file
	PHP     // PHP's mail log, which records the scripts that send mail
	NumMTAs
)

var mtaNames = [NumMTAs]string{"auto", "postfix", "exim", "sendmail", "opensmtpd", "dovecot", "courier", "format", "php"}

// MTANames returns the config names of all supported mail servers. MTAChoices returns the same names in the form "a, b
// or c".
func MTANames() []string { return mtaNames[:] }
func MTAChoices() string {
	return strings.Join(mtaNames[:NumMTAs-1], ", ") + " or " + mtaNames[NumMTAs-1]
}

// String returns the MTA's name as used in the config.
func (m MTA) String() string {
	if m < NumMTAs {
		return mtaNames[m]
	}
	return "unknown"
}

// ParseMTA returns the MTA whose String method returns s.
func ParseMTA(s string) (MTA, bool) {
	for m, n := range mtaNames {
		if n == s {
			return MTA(m), true
		}
	}
	return Auto, false
}

// mtaForTag returns the server that logs under a syslog tag, or Auto if the tag is unknown.
func mtaForTag(tag []byte) MTA {
	if bytes.IndexByte(tag, '/') > 0 {
		if hasPrefix(tag, "cyrus/") {
			return Courier
		}
		return Postfix
	}
	switch string(tag) {
	case "plesk_saslauthd", "saslauthd":
		return Postfix
	case "exim", "exim4":
		return Exim
	case "smtpd", "opensmtpd":
		return OpenSMTPD
	case "sendmail":
		return Sendmail
	case "courieresmtpd", "courierd", "courieresmtp", "courierlocal", "esmtpd", "courierpop3login", "courierimaplogin", "imapd", "imapd-ssl", "pop3d", "pop3d-ssl", "imaplogin", "pop3login",
		"imap", "imaps", "pop3", "pop3s", "sieve", "timsieved":
		return Courier
	}
	switch {
	case isDovecotServiceTag(tag), containsFold(tag, "dovecot"): // the tag is its instance_name
		return Dovecot
	case hasPrefix(tag, "sm-"):
		return Sendmail // for example sm-mta, sm-msp-queue or sm-acceptingconnections
	case hasPrefix(tag, "exim"):
		return Exim // for example exim-in or exim4-daemon
	}
	return Auto
}

// A tagRole is the information derived from a syslog tag: the server and, for Postfix, the daemon and whether it is a
// submission service.
type tagRole struct {
	mta        MTA
	daemon     postfixDaemon
	submission bool
}

func roleForTag(tag []byte) tagRole {
	if bytes.IndexByte(tag, '[') >= 0 {
		return tagRole{} // a program name cannot contain a bracket
	}
	r := tagRole{mta: mtaForTag(tag)}
	if i := bytes.LastIndexByte(tag, '/'); r.mta == Postfix && i > 0 {
		r.daemon, r.submission = daemonForName(tag[i+1:]), isSubmissionService(tag[:i])
	} else if r.mta == Postfix {
		r.daemon = daemonSaslauthd
	}
	return r
}
