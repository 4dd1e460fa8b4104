package maillog

import (
	"slices"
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

var mtaNames = [NumMTAs]string{
	"auto", "postfix", "exim", "sendmail", "opensmtpd", "dovecot", "courier", "format", "php",
}

// MTANames returns the config names of all supported mail servers.
func MTANames() []string { return mtaNames[:] }

// MTAChoices returns the same names as MTANames in the form "a, b or c".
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

// LogsSenderDomains reports whether the server's Delivered events are sure to have the domain of their sender.
func (m MTA) LogsSenderDomains() bool { return m != OpenSMTPD && m != Courier && m != Format }

// ParseMTA returns the MTA whose String method returns s.
func ParseMTA(s string) (MTA, bool) {
	if i := slices.Index(mtaNames[:], s); i >= 0 {
		return MTA(i), true
	}
	return Auto, false
}

// mtaForTag returns the server that logs under a syslog tag, or Auto if the tag is unknown.
func mtaForTag(tag []byte) MTA {
	if index(tag, "/") > 0 { // a tag such as postfix/smtpd, whose first part the administrator can change
		if hasPrefix(tag, "cyrus/") {
			return Courier
		}
		return Postfix
	}

	if _, ok := companionDaemons[string(tag)]; ok {
		return Postfix
	}

	switch string(tag) {
	case "exim", "exim4":
		return Exim
	case "smtpd", "opensmtpd":
		return OpenSMTPD
	case "sendmail":
		return Sendmail
	case "courieresmtpd", "courierd", "courieresmtp", "courierlocal", "esmtpd", "courierpop3login", "courierimaplogin",
		"imapd", "imapd-ssl", "pop3d", "pop3d-ssl", "imaplogin", "pop3login",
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

// roleForTag returns the role of a syslog tag. For example, "postfix/submission/smtpd" is the smtpd of a submission
// service of Postfix.
func roleForTag(tag []byte) tagRole {
	if contains(tag, "[") {
		return tagRole{} // a program name cannot contain a bracket
	}
	if mta := mtaForTag(tag); mta != Postfix {
		return tagRole{mta: mta}
	}

	service, daemon, ok := cutLast(tag, "/")
	if !ok {
		return tagRole{mta: Postfix, daemon: companionDaemons[string(tag)]} // no other tag of Postfix lacks a slash
	}
	return tagRole{mta: Postfix, daemon: daemonForName(daemon), submission: isSubmissionService(service)}
}
