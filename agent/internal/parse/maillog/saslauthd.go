package maillog

import "bytes"

// saslNameMatcher pairs a failed login that Postfix logs without a name with the line from the daemon that checked the
// password, Plesk's plesk_saslauthd or Cyrus saslauthd. That line has the name but no address:
//
//	plesk_saslauthd[26433]: failed mail authentication attempt for user 'bob' (password len=7)
//	postfix/smtpd[25361]: warning: unknown[192.0.2.7]: SASL LOGIN authentication failed: authentication failure
//
// The lines share no ID, but the daemon logs before it replies, and smtpd waits for the reply. A name is therefore used
// if it is the only unmatched one and no unnamed failure preceded it within saslMatchWindowSeconds. Otherwise failures
// stay unnamed until no such line has appeared for that long.
//
// If two clients fail at nearly the same time and syslog reorders their lines, their names can be swapped.
type saslNameMatcher struct {
	logHostKey uint64 // identifies the log and host of the lines being paired
	lastLineAt int64  // Unix time of the most recent line
	name       []byte // login name that awaits Postfix's failure lines
	unmatched  int    // number of failure lines still expected for name
	ambiguous  bool   // failures cannot currently be matched to names
	scratch    []byte // buffer for the next name
}

// saslMatchWindowSeconds is the maximum time between the SASL daemon's line and the matching Postfix line.
const saslMatchWindowSeconds = 3

// advance records the time of a new line and discards names that are too old to match.
func (a *saslNameMatcher) advance(log uint64, now int64) {
	if d := now - a.lastLineAt; d > saslMatchWindowSeconds || d < -saslMatchWindowSeconds {
		a.logHostKey, a.unmatched, a.ambiguous = log, 0, false
	}
	a.lastLineAt, a.ambiguous = now, a.ambiguous || a.logHostKey != log
}

// addName records a login name whose password the SASL daemon rejected.
func (a *saslNameMatcher) addName(log uint64, now int64, user, realm []byte) {
	a.advance(log, now)
	a.scratch = append(a.scratch[:0], user...)
	if len(realm) > 0 {
		a.scratch = append(append(a.scratch, '@'), realm...)
	}
	if a.unmatched > 0 && !bytes.Equal(a.name, a.scratch) {
		a.ambiguous = true
		return
	}
	a.name, a.scratch = a.scratch, a.name
	a.unmatched++
}

// takeName returns the login name for n Postfix failures, or nil if it is ambiguous. The result is valid until the next
// line.
func (a *saslNameMatcher) takeName(log uint64, now int64, n int) []byte {
	if a.advance(log, now); a.ambiguous || n > a.unmatched {
		a.ambiguous = true
		return nil
	}
	a.unmatched -= n
	return a.name
}

// logHostKey identifies the log and host of a line. Lines with different keys cannot describe the same login.
func (h *header) logHostKey() uint64 { return uint64(h.logID)<<32 ^ h.host }

// parseSaslauthd extracts the login name from a failure logged by saslauthd or plesk_saslauthd.
func (p *postfixParser) parseSaslauthd(h *header, now int64) {
	// Older versions of plesk_saslauthd misspell "authentication".
	for _, words := range [...]string{"failed mail authentication attempt for user '", "failed mail authenticatication attempt for user '"} {
		if b, ok := cutPrefix(h.msg, words); ok {
			if i := lastIndex(b, "' (password len="); i >= 0 {
				p.saslNames.addName(h.logHostKey(), now, b[:i], nil)
			}
			return
		}
	}
	// Cyrus saslauthd logs "do_auth : auth failure: [user=U] [service=smtp] [realm=R] [mech=M] [reason=..]".
	b, ok := cutPrefix(h.msg, "do_auth")
	if !ok {
		return
	}
	if b, ok = cutPrefix(bytes.TrimLeft(b, " "), ": auth failure: [user="); !ok {
		return
	}
	user, b, ok := bytes.Cut(b, []byte("] [service=smtp] [realm="))
	i := lastIndex(b, "] [mech=")
	if !ok || i < 0 {
		return // the failure is for another service, such as IMAP
	}
	// The SASL library splits a name at its last @ (saslauthd_verify_password in checkpw.c), and saslauthd -r joins it
	// again.
	realm := b[:i]
	if bytes.HasSuffix(user, realm) && bytes.IndexByte(user, '@') >= 0 {
		realm = nil
	}
	p.saslNames.addName(h.logHostKey(), now, user, realm)
}
