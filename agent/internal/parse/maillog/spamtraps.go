package maillog

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"strings"
)

// MaxTraps is the maximum number of spamtraps. A full set takes about 12 MB.
const MaxTraps = 100_000

// maxRecipientLen is the longest address that is looked up. RFC 5321 allows 64 + 1 + 255 bytes.
const maxRecipientLen = 320

// maxSubaddressDelimiters limits how many + and - characters of a local part are tried as the start of a subaddress tag
// when looking for a spamtrap.
const maxSubaddressDelimiters = 8

// Traps is a set of spamtraps, which are addresses that no legitimate sender uses. All entries must be added before
// use. ASCII letters match case-insensitively. An internationalized domain matches only in the form that appears in the
// log, so both forms should be listed.
//
//	honeypot@example.org    this recipient, and honeypot+anything@example.org
//	honeypot-*@example.org  honeypot-anything@example.org, where a dash is also a delimiter
//	@old.example.org        every recipient in this domain, but not in subdomains; the @ is optional
//
// A line in which a client's command or message is addressed to a spamtrap yields a Trap event. The client controls the
// recipient, but it affects only the kind; the source is determined as for any other line.
//
// To protect legitimate servers, mail from the null sender, mailer-daemon, postmaster or double-bounce (backscatter and
// verification callouts) does not count, nor does mail from authenticated users. A rejection that does not log the
// sender does not count either, so with OpenSMTPD a spamtrap must accept mail.
type Traps struct {
	set              map[string]struct{} // lower-case keys: local@domain, local-*@domain or @domain
	hasDomains       bool
	hasDashWildcards bool
}

var errInvalidTrap = errors.New("invalid spamtrap")

// Add adds a spamtrap, given in the config syntax.
func (t *Traps) Add(s string) error {
	local, domain, ok := splitEmailAddress(strings.ToLower(s))
	if !ok {
		local = ""
		domain = strings.ToLower(s)
	}
	domain = strings.TrimSuffix(domain, ".")
	switch {
	case len(t.set) >= MaxTraps:
		return fmt.Errorf("too many spamtraps (the limit is %d)", MaxTraps)
	case len(s) > maxRecipientLen || strings.ContainsFunc(s, func(r rune) bool {
		return r <= ' ' || r == 0x7f || strings.ContainsRune("<>,;\"()[]\\", r)
	}):
		return fmt.Errorf("%.80q: %w", s, errInvalidTrap)
	case !strings.Contains(domain, ".") || strings.HasPrefix(domain, ".") || strings.Contains(domain, "..") || strings.Contains(domain, "*"):
		return fmt.Errorf("%.80q: %w: %.80q is not a valid domain", s, errInvalidTrap, domain)
	}
	name, many := strings.CutSuffix(local, "-*")
	if strings.Contains(name, "*") || many && name == "" {
		return fmt.Errorf("%.80q: %w: * is allowed only as -* at the end of the local part", s, errInvalidTrap)
	}
	if t.set == nil {
		t.set = map[string]struct{}{}
	}
	t.hasDomains = t.hasDomains || local == ""
	t.hasDashWildcards = t.hasDashWildcards || many
	t.set[local+"@"+domain] = struct{}{}
	return nil
}

// Len returns the number of spamtraps, or 0 if t is nil.
func (t *Traps) Len() int {
	if t == nil {
		return 0
	}
	return len(t.set)
}

// HasDomains reports whether any entire domain is a spamtrap.
func (t *Traps) HasDomains() bool { return t != nil && t.hasDomains }

// WithoutDomains returns the set without the whole-domain spamtraps for the given domains. found lists the domains that
// were removed.
func (t *Traps) WithoutDomains(domains []string) (rest *Traps, found []string) {
	if !t.HasDomains() {
		return t, nil
	}
	rest = t
	for _, d := range domains {
		key := "@" + strings.TrimSuffix(strings.ToLower(d), ".")
		if _, ok := rest.set[key]; !ok {
			continue
		}
		if rest == t {
			copied := *t
			copied.set = maps.Clone(t.set)
			rest = &copied
		}
		delete(rest.set, key)
		found = append(found, key[1:])
	}
	return rest, found
}

func splitEmailAddress(s string) (local, domain string, ok bool) {
	i := strings.LastIndexByte(s, '@')
	if i < 0 {
		return "", "", false
	}
	return s[:i], s[i+1:], true
}

// match reports whether the email address a is a spamtrap.
func (t *Traps) match(a []byte) bool {
	if t == nil {
		return false
	}
	return t.matchAt(a, lastAtSign(a))
}

// matchAt reports whether the email address a is a spamtrap. The at argument is the index of the last @ in a.
func (t *Traps) matchAt(a []byte, at int) bool {
	if at <= 0 || len(a) > maxRecipientLen {
		return false
	}
	local := a[:at]
	domain := a[at+1:]
	if n := len(domain); n > 0 && domain[n-1] == '.' {
		domain = domain[:n-1]
	}
	if n := len(local); n > 2 && local[0] == '"' && local[n-1] == '"' {
		local = local[1 : n-1] // quoting does not change a local part (RFC 5321, section 4.1.2)
	}
	return t.contains(local, domain)
}

func (t *Traps) contains(local, domain []byte) bool {
	// buf holds the lower-case local@domain. short holds the same address with its subaddress tag removed or replaced
	// by a wildcard.
	var buf, short [maxRecipientLen + 2]byte
	n := copyLower(buf[:], local)
	buf[n] = '@'
	end := n + 1 + copyLower(buf[n+1:], domain)
	if t.hasDomains {
		if _, ok := t.set[string(buf[n:end])]; ok {
			return true
		}
	}
	if _, ok := t.set[string(buf[:end])]; ok {
		return true
	}
	tags := 0
	for i := 1; i < n && tags < maxSubaddressDelimiters; i++ {
		k := i
		switch c := buf[i]; {
		case c == '+':
			copy(short[:], buf[:i])
		case c == '-' && t.hasDashWildcards:
			copy(short[:], buf[:i])
			short[i], short[i+1] = '-', '*'
			k += 2
		default:
			continue
		}
		tags++
		if k+end-n > len(short) {
			continue
		}
		m := k + copy(short[k:], buf[n:end])
		if _, ok := t.set[string(short[:m])]; ok {
			return true
		}
	}
	return false
}

// copyLower copies src to dst, converting ASCII letters to lower case, and returns len(src).
func copyLower(dst, src []byte) int {
	for i, c := range src {
		if isUpper(c) {
			c |= 0x20
		}
		dst[i] = c
	}
	return len(src)
}

// matchAfterMarker reports whether a spamtrap follows any occurrence of marker in b. Forged markers are harmless: a
// client that inserts a spamtrap only incriminates itself, and it cannot hide the real recipient.
func (t *Traps) matchAfterMarker(b, marker []byte) bool {
	if t == nil {
		return false
	}
	for {
		var ok bool
		if b, ok = cutAfter(b, marker); !ok {
			return false
		}
		if n := bytes.IndexByte(b[:min(len(b), maxRecipientLen+1)], '>'); n > 0 && t.match(b[:n]) {
			return true
		}
	}
}

// matchAnyRecipient reports whether a line names a spamtrap, either in the "to" argument or after any " to=<" in the
// rest of the line. The "at" argument is the index of the last @ in the recipient.
func (t *Traps) matchAnyRecipient(to []byte, at int, rest []byte) bool {
	if t.matchAt(to, at) {
		return true
	}
	i := bytes.Index(rest, recipientMarker)
	return i >= 0 && t.matchAfterMarker(rest[i:], recipientMarker)
}

// matchList reports whether a space- or comma-separated list of addresses contains a spamtrap.
func (t *Traps) matchList(b []byte) bool {
	for len(b) > 0 && t != nil {
		n := bytes.IndexAny(b, " ,")
		if n < 0 {
			n = len(b)
		}
		if t.match(trimAngleBrackets(b[:n])) {
			return true
		}
		b = b[min(n+1, len(b)):]
	}
	return false
}

// isAutomatedSender reports whether sender is used for bounces or sender verification callouts. Both use the null
// sender (RFC 5321, section 4.5.5). Postfix callouts come from double-bounce, and those of other MTAs from postmaster.
func isAutomatedSender(sender []byte) bool {
	if len(sender) == 0 {
		return true
	}
	switch sender[0] | 0x20 {
	case 'm', 'p', 'd':
	default:
		return false
	}
	if i := bytes.LastIndexByte(sender, '@'); i >= 0 {
		sender = sender[:i]
	}
	return equalFold(sender, "mailer-daemon") || equalFold(sender, "postmaster") ||
		len(sender) >= len("double-bounce") && equalFold(sender[:len("double-bounce")], "double-bounce")
}

var (
	postfixFromMarker      = []byte("; from=<")
	recipientMarker        = []byte(" to=<")
	courierToMarker        = []byte(",to=<")
	eximRejectedRcptMarker = []byte("rejected RCPT <")
	eximAcceptedRcptMarker = []byte("> RCPT <")
	eximSenderMarker       = []byte(" F=<")
)

// matchPostfixReply reports whether the end of a Postfix line, "REPLY; from=<SENDER>[,] to=<RECIPIENT>[,] proto=...",
// names a spamtrap as the recipient. Bounces and verification callouts do not count.
func (t *Traps) matchPostfixReply(b []byte) bool {
	if t == nil {
		return false
	}
	from, to, rest, ok := parseEnvelope(b)
	return ok && !isAutomatedSender(from) && t.matchAnyRecipient(to, lastAtSign(to), rest)
}
