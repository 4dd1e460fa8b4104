package maillog

import "bytes"

// This file parses the lines in which Dovecot reports that it cannot query a password database. Postfix and Exim log
// such a login like a wrong password; held_logins_outage.go excuses it. These are the forms of Dovecot 2.3:
//
//	auth-worker(95): Error: conn unix:...: sql(anna,192.0.2.7): Password query failed: Not connected to database
//	auth: Error: passwd-file(anna,192.0.2.7): open(/etc/dovecot/users) failed: Permission denied (...)
//	auth: Error: passwd-file /etc/dovecot/users:open(/etc/dovecot/users) failed: No such file or directory
//	auth: Error: ldap(/etc/dovecot/ldap.conf): Can't connect to server: ldap://ldap.example.org
//
// The first two name a client. Dovecot 2.4 logs it before the level, as for a wrong password.
//
// The reasons differ between drivers and releases, so any error that names a client excuses its login, unless the
// password may have been checked. An error that names none may concern only one of several database servers.

var (
	// pamLookupErrors begin PAM's reason if a module cannot reach its database. Dovecot logs it with auth_verbose.
	pamLookupErrors = []string{"Authentication service cannot retrieve ", "System error"}
	// ldapConnectionErrors begin the reason if no LDAP lookup is possible.
	ldapConnectionErrors = []string{
		"Can't connect to server", "binding failed ", "ldap_start_tls_s() failed",
		"Initial binding to LDAP server timed out",
	}
)

// parseServerError parses an error of the auth process that names no client.
func (p *dovecotParser) parseServerError(msg []byte, e *Event) {
	if mayNameClient(msg) {
		return
	}

	switch {
	case hasAnyPrefix(msg, "ldap(", "ldap: ", "LDAP ", "LDAP: "):
		if hasAnyPrefix(textAfter(msg, ": "), ldapConnectionErrors...) {
			p.holder.observeConnectionError(e.Time.Unix())
		}
	case hasAnyPrefix(msg, "passwd-file ", "passwd-file: "):
		if path, ok := parseFileError(bytes.TrimLeft(textAfter(msg, ":"), " ")); ok {
			p.holder.observeFileError(path, e.Time.Unix())
		}
	}
}

// mayNameClient reports whether a message has an IP address after a comma. A login name that imitates an error is
// always followed by one.
func mayNameClient(msg []byte) bool {
	for field := range bytes.SplitSeq(textAfter(msg, ","), []byte(",")) {
		if isAddress(textBefore(field, ")")) {
			return true
		}
	}
	return false
}

// parseFileError returns the path in "open(PATH) failed: ..." or "stat(PATH) failed: ...".
func parseFileError(reason []byte) (path []byte, ok bool) {
	rest, isFileCall := cutAnyPrefix(reason, "open(", "stat(")
	path, _, hasFailed := cut(rest, ") failed: ")
	return path, isFileCall && hasFailed
}

// parseLookupError parses the reason of an error that names a user and a client, and reports whether it is an event.
func (p *dovecotParser) parseLookupError(driver, user, reason []byte, e *Event) bool {
	path, isFileError := parseFileError(reason)
	isUnknownDomain := isFileError && hasSuffix(reason, "No such file or directory") && isFileOfDomain(path, user)
	if isUnknownDomain || mayHaveCheckedPassword(driver, reason) {
		return false
	}

	// No SQL server can be reached. Dovecot 2.4's worker then crashes, and the next login fails without an error.
	if hasPrefix(reason, "Not connected to database") {
		p.holder.observeConnectionError(e.Time.Unix())
	}

	// Dovecot reads a file at most once a second. The other logins of that second fail without an error.
	if isFileError && !mayDependOnName(path, user) {
		p.holder.observeFileError(path, e.Time.Unix())
	}
	p.setUnchecked(user, databaseError, e)
	return true
}

// mayHaveCheckedPassword reports whether an error can occur although the password database works.
func mayHaveCheckedPassword(driver, reason []byte) bool {
	if hasAnyPrefix(driver, "imap", "oauth2") { // these also log an error if their server rejects the password
		return !containsFold(reason, "connect", "timeout", "timed out")
	}
	return hasSuffix(driver, "policy") || hasPrefix(reason, "User query ") || hasAnyPrefix(reason, credentialFailures...)
}

// setUnchecked makes e the event for a login whose password a database could not check.
func (p *dovecotParser) setUnchecked(user []byte, cause uncheckedCause, e *Event) {
	e.Kind = Other
	e.Fault = ServerFault
	if !isTruncatedLogin(user) {
		p.holder.observeUnchecked(user, cause, e)
	}
}

// mayDependOnName reports whether the path of a passwd-file may be made from a login name, as /etc/dovecot/%d/passwd
// is. A client can then provoke an error. A missing or empty part of the name leaves no trace in the path.
func mayDependOnName(path, user []byte) bool {
	if !contains(user, "@") || contains(user, "/") || isTruncatedLogin(user) {
		return true
	}

	path = bytes.ToLower(path)
	for part := range bytes.SplitSeq(bytes.ToLower(user), []byte("@")) {
		if bytes.Contains(path, part) {
			return true
		}
	}
	return false
}

// isFileOfDomain reports whether the path of a passwd-file shows the domain of a login name, or an empty one, as in
// /etc/exim4/domains//passwd. If such a file is missing, the name is unknown: the site has no such domain.
func isFileOfDomain(path, user []byte) bool {
	domain := bytes.ToLower(textAfter(user, "@"))
	if len(domain) == 0 {
		return contains(path, "//")
	}
	return bytes.Contains(bytes.ToLower(path), domain)
}
