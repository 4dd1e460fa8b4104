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
// The reasons differ between drivers and releases, so any error that names a client means that a database has not
// checked the password, unless it is known to mean something else. Of the errors that name none, only those count that
// affect all logins and that no client can provoke. Dovecot 2.4 logs the name that the operator has given a database
// instead of its driver, so only the reason identifies the driver.

var (
	// pamLookupErrors begin PAM's reason if a module cannot reach its database. Dovecot logs it with auth_verbose.
	pamLookupErrors = []string{"Authentication service cannot retrieve ", "System error"}
	// ldapConnectionErrors begin the reason if no LDAP lookup is possible.
	ldapConnectionErrors = []string{
		"Can't connect to server", "binding failed ", "ldap_start_tls_s() failed",
		"Initial binding to LDAP server timed out",
	}

	// remoteResults begin the errors in which the imap and oauth2 drivers quote their server, even about a password.
	remoteResults = []string{"Authentication failed: ", "oauth2 failed: "}
	// remoteOutages and remoteRejections are parts of such an error, in lower case.
	remoteOutages = []string{
		"connect", "lookup", "timeout", "timed out", "unavailable", "temporar", "server error", "bad gateway",
	}
	remoteRejections = []string{"authenticationfailed", "invalid_grant"}
)

// parseServerError parses an error of the auth process that names no client.
func (p *dovecotParser) parseServerError(msg []byte, e *Event) {
	if mayNameClient(msg) {
		return
	}

	switch {
	case hasAnyPrefix(msg, "ldap(", "ldap: ", "LDAP ", "LDAP: "):
		if hasAnyPrefix(textAfter(msg, ": "), ldapConnectionErrors...) {
			p.holder.observeGeneralError(unknownError, e.Time.Unix())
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
func (p *dovecotParser) parseLookupError(database, user, reason []byte, e *Event) bool {
	if isUnrelatedError(database, reason) {
		return false
	}
	id := errorID(hash(p.seed^hash(p.seed, database), reason))
	at := e.Time.Unix()
	result := databaseError

	path, isFileError := parseFileError(reason)
	switch {
	case isFileError && hasSuffix(reason, "No such file or directory") && p.isFileOfUnknownName(path, user, e):
		return false

	case isFileError:
		p.observeUnreadableFile(path, user, id, at)

	case hasPrefix(reason, "Not connected to database"):
		// No SQL server can be reached. Dovecot 2.4's worker then crashes, and the next login fails without an error.
		p.holder.observeGeneralError(id, at)

	case hasPrefix(reason, "pam_start() failed: "):
		result = p.holder.observePAMConfigError(id, at)

	case hasAnyPrefix(reason, remoteResults...) && !containsFold(reason, remoteOutages...):
		if !containsFold(reason, remoteRejections...) {
			return false
		}
		p.addLookup(user, judged, id, e)
		return false
	}

	p.setUnchecked(user, result, id, e)
	return true
}

// isUnrelatedError reports whether an error says nothing about the password lookup of its login.
func isUnrelatedError(database, reason []byte) bool {
	// Dovecot logs a rejection by PAM as an error if it has no service file. PAM then uses its default service.
	pamReason, isFromPAM := cutPrefix(reason, "pam_authenticate() failed: ")
	if isFromPAM && hasAnyPrefix(pamReason, pamCredentialFailures...) {
		return true
	}

	// The imap driver repeats each error of its connection, which Dovecot 2.4 logs with the prefix "imapc(".
	return hasSuffix(database, "policy") || hasAnyPrefix(reason, "User query ", "imapc(") ||
		hasAnyPrefix(reason, credentialFailures...)
}

// setUnchecked makes e the event for a login whose password a database could not check.
func (p *dovecotParser) setUnchecked(user []byte, result lookupResult, id errorID, e *Event) {
	e.Kind = Other
	e.Fault = ServerFault
	p.addLookup(user, result, id, e)
}

// addLookup records the result of a lookup, unless the name is too long for any account.
func (p *dovecotParser) addLookup(user []byte, result lookupResult, id errorID, e *Event) {
	if !isTruncatedLogin(user) {
		p.holder.observeLookup(user, result, id, e)
	}
}
