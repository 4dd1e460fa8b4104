package maillog

import "bytes"

// saslNameMatcher supplies the login name for a failed login that Postfix logs without one. The name comes from the
// line of the daemon that checked the password, Plesk's plesk_saslauthd or Cyrus saslauthd, which has the name but no
// address:
//
//	plesk_saslauthd[26433]: failed mail authentication attempt for user 'bob' (password len=7)
//	postfix/smtpd[25361]: warning: unknown[192.0.2.7]: SASL LOGIN authentication failed: authentication failure
//
// The lines share no ID, but the daemon's line comes first, because it logs before it replies to smtpd. A name is used
// only if it is the only unmatched one, and no unnamed failure preceded it within saslMatchWindowSeconds. After any
// ambiguity, failures stay unnamed until neither kind of line has appeared for saslMatchWindowSeconds.
//
// If two clients fail at nearly the same time and syslog reorders their lines, their names can be swapped.
type saslNameMatcher struct {
	logID          uint32 // log of the lines being paired
	lastLineAt     int64  // Unix time of the most recent line
	name           []byte // login name from saslauthd that is not yet matched to a Postfix line
	unmatchedCount int    // number of Postfix failure lines still expected for that login name
	ambiguous      bool   // failures cannot currently be matched to names
}

// saslMatchWindowSeconds is the maximum time between the SASL daemon's line and the matching Postfix line.
const saslMatchWindowSeconds = 3

// expireOldNames records the time of a new saslauthd or Postfix line, and discards any login name that has waited too
// long for its Postfix failure line.
func (m *saslNameMatcher) expireOldNames(logID uint32, now int64) {
	if !isWithin(saslMatchWindowSeconds, m.lastLineAt, now) {
		m.logID = logID
		m.unmatchedCount = 0
		m.ambiguous = false
	}

	m.lastLineAt = now
	m.ambiguous = m.ambiguous || m.logID != logID
}

// addName records a login name whose password the SASL daemon rejected.
func (m *saslNameMatcher) addName(logID uint32, now int64, user, realm []byte) {
	m.expireOldNames(logID, now)

	name := bytes.Clone(user)
	if len(realm) > 0 {
		name = append(append(name, '@'), realm...)
	}
	if m.unmatchedCount > 0 && !bytes.Equal(m.name, name) {
		m.ambiguous = true
		return
	}

	m.name = name
	m.unmatchedCount++
}

// takeName returns the login name that the SASL daemon logged for the n failed logins in a Postfix line, or nil if the
// name is ambiguous.
func (m *saslNameMatcher) takeName(logID uint32, now int64, n int) []byte {
	m.expireOldNames(logID, now)
	if m.ambiguous || n > m.unmatchedCount {
		m.ambiguous = true
		return nil
	}

	m.unmatchedCount -= n
	return m.name
}

// saslNamesOfHost returns the matcher for the host that wrote the current line.
func (p *postfixParser) saslNamesOfHost() *saslNameMatcher {
	return p.saslNames.Touch(p.hostHash, maxSessions)
}

// parseSaslauthd extracts the login name from a failure logged by saslauthd or plesk_saslauthd.
func (p *postfixParser) parseSaslauthd(h *header, now int64) {
	// Older versions of plesk_saslauthd misspell "authentication".
	text, isPlesk := cutAnyPrefix(h.msg,
		"failed mail authentication attempt for user '", "failed mail authenticatication attempt for user '")
	if isPlesk {
		if user, _, ok := cutLast(text, "' (password len="); ok {
			p.saslNamesOfHost().addName(h.logID, now, user, nil)
		}
		return
	}

	// Cyrus saslauthd logs "do_auth : auth failure: [user=U] [service=smtp] [realm=R] [mech=M] [reason=..]".
	// Some builds log only spaces in place of the function name.
	text = trimPrefix(text, "do_auth")
	text, ok := cutPrefix(bytes.TrimLeft(text, " "), ": auth failure: [user=")
	if !ok {
		return
	}
	user, text, _ := cut(text, "] [service=smtp] [realm=")
	realm, _, ok := cutLast(text, "] [mech=")
	if !ok {
		return // the failure is for another service, such as IMAP
	}

	// The SASL library splits a login name into user and realm at its last @ (saslauthd_verify_password in checkpw.c).
	// With the -r option, saslauthd has already joined them again, so the realm must not be appended twice.
	if bytes.HasSuffix(user, realm) && contains(user, "@") {
		realm = nil
	}
	p.saslNamesOfHost().addName(h.logID, now, user, realm)
}
