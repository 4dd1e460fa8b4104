package maillog

import "bytes"

// asked pairs a failed login that Postfix writes without a name with the line of the program that checked the password: Plesk's
// plesk_saslauthd, or saslauthd of Cyrus. That line has the name and no address:
//
//	plesk_saslauthd[26433]: failed mail authentication attempt for user 'bob' (password len=7)
//	postfix/smtpd[25361]: warning: unknown[192.0.2.7]: SASL LOGIN authentication failed: authentication failure
//
// The two have nothing in common. But smtpd waits for the answer, and the program writes its line before it answers. So the
// name counts if it is the only one that has no failure yet, and if no failure without a name came within pairWindow before it.
// Else the failure stays without a name, until all has been quiet for pairWindow.
//
// The bad case: two clients fail within a moment, and syslog swaps the lines of one of them. Then each may get the other's name.
type asked struct {
	log   uint64 // of which log and host the lines are
	at    int64  // the last line
	name  []byte // whose failures are to come
	open  int    // how many of them
	mixed bool   // nobody can tell whose
	next  []byte // memory for the next name
}

// pairWindow is how many seconds may lie between the two lines.
const pairWindow = 3

// line forgets what is too old to have a partner.
func (a *asked) line(log uint64, now int64) {
	if d := now - a.at; d > pairWindow || d < -pairWindow {
		a.log, a.open, a.mixed = log, 0, false
	}
	a.at, a.mixed = now, a.mixed || a.log != log
}

// refused notes a name whose password was wrong.
func (a *asked) refused(log uint64, now int64, user, realm []byte) {
	a.line(log, now)
	a.next = append(a.next[:0], user...)
	if len(realm) > 0 {
		a.next = append(append(a.next, '@'), realm...)
	}
	if a.open > 0 && !bytes.Equal(a.name, a.next) {
		a.mixed = true
		return
	}
	a.name, a.next = a.next, a.name
	a.open++
}

// failed returns the name for n failures of Postfix, nil if it is not certain. It is valid until the next line.
func (a *asked) failed(log uint64, now int64, n int) []byte {
	if a.line(log, now); a.mixed || n > a.open {
		a.mixed = true
		return nil
	}
	a.open -= n
	return a.name
}

// logAndHost tells lines apart that cannot be about the same login.
func (h *header) logAndHost() uint64 { return uint64(h.log)<<32 ^ h.host }

// saslauthd reads the lines with such names.
func (p *postfix) saslauthd(h *header, now int64) {
	for _, words := range [...]string{"failed mail authentication attempt for user '", "failed mail authenticatication attempt for user '"} { // older ones
		if b, ok := cut(h.msg, words); ok {
			if i := last(b, "' (password len="); i >= 0 {
				p.asked.refused(h.logAndHost(), now, b[:i], nil)
			}
			return
		}
	}
	// "do_auth         : auth failure: [user=U] [service=smtp] [realm=R] [mech=M] [reason=..]"
	b, ok := cut(h.msg, "do_auth")
	if !ok {
		return
	}
	if b, ok = cut(bytes.TrimLeft(b, " "), ": auth failure: [user="); !ok {
		return
	}
	user, b, ok := bytes.Cut(b, []byte("] [service=smtp] [realm="))
	i := last(b, "] [mech=")
	if !ok || i < 0 {
		return // of another service, such as IMAP
	}
	// The SASL library splits a name at its last @ (saslauthd_verify_password in its checkpw.c). saslauthd -r joins it again.
	realm := b[:i]
	if bytes.HasSuffix(user, realm) && bytes.IndexByte(user, '@') >= 0 {
		realm = nil
	}
	p.asked.refused(h.logAndHost(), now, user, realm)
}
