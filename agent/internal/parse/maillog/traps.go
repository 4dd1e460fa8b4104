package maillog

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"strings"
)

// MaxTraps bounds the number of trap recipients; a hundred thousand of them take about 12 MB.
const MaxTraps = 100_000

// maxRecipient is the longest address that is looked up: RFC 5321 allows 64 + 1 + 255 bytes.
const maxRecipient = 320

// maxTags is how many delimiters in one local part are tried.
const maxTags = 8

// Traps is a set of recipients that nobody has a reason to write to. Fill it before you use it. ASCII letters match in
// either case. An internationalized domain matches only the form that the log has, so list both forms.
//
//	honeypot@example.org    this recipient, and honeypot+anything@example.org
//	honeypot-*@example.org  honeypot-anything@example.org, where a dash delimits too
//	@old.example.org        every recipient of this domain, but not of those below it; also without the @
//
// A line that names a trap as the recipient of a client's command or message gives an event of kind Trap. The client
// wrote the recipient, and it decides nothing else: the source comes from the same place as in any other line.
//
// These do not count, because they hit innocent servers: mail from the null sender, mailer-daemon, postmaster or
// double-bounce (bounces of forged mail, and verification callbacks), and mail of users who have logged in. A refusal
// that does not name the sender (OpenSMTPD) does not count either. There the trap has to accept mail.
type Traps struct {
	set     map[string]struct{} // lower case: local@domain, local-*@domain, @domain
	domains bool
	dashes  bool
	// first has the first bytes of the traps' local parts, width the lengths of whole domains, modulo 64. They rule out
	// most recipients.
	first [4]uint64
	width uint64
}

var errTrap = errors.New("not a trap recipient")

// Add adds a trap as it stands in the config.
func (t *Traps) Add(s string) error {
	local, domain, ok := cutLast(strings.ToLower(s))
	if !ok {
		local, domain = "", strings.ToLower(s)
	}
	domain = strings.TrimSuffix(domain, ".")
	switch {
	case len(t.set) >= MaxTraps:
		return fmt.Errorf("more than %d traps", MaxTraps)
	case len(s) > maxRecipient || strings.ContainsFunc(s, func(r rune) bool { return r <= ' ' || r == 0x7f || strings.ContainsRune("<>,;\"()[]\\", r) }):
		return fmt.Errorf("%.80q: %w", s, errTrap)
	case !strings.Contains(domain, ".") || strings.HasPrefix(domain, ".") || strings.Contains(domain, "..") || strings.Contains(domain, "*"):
		return fmt.Errorf("%.80q: %w: %.80q is no domain", s, errTrap, domain)
	}
	name, many := strings.CutSuffix(local, "-*")
	if strings.Contains(name, "*") || many && name == "" {
		return fmt.Errorf("%.80q: %w: a * stands only behind the - of a local part", s, errTrap)
	}
	if t.set == nil {
		t.set = map[string]struct{}{}
	}
	t.domains = t.domains || local == ""
	t.dashes = t.dashes || many
	t.set[local+"@"+domain] = struct{}{}
	if local == "" {
		t.width |= 1 << (len(domain) % 64)
	} else {
		t.first[local[0]>>6] |= 1 << (local[0] & 63)
	}
	return nil
}

// Len returns the number of traps; 0 for nil.
func (t *Traps) Len() int {
	if t == nil {
		return 0
	}
	return len(t.set)
}

// Domains says whether whole domains are among them.
func (t *Traps) Domains() bool { return t != nil && t.domains }

// Without returns the traps but for those that are the whole of one of these domains. found are the domains that had one.
func (t *Traps) Without(domains []string) (rest *Traps, found []string) {
	if !t.Domains() {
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

func cutLast(s string) (local, domain string, ok bool) {
	i := strings.LastIndexByte(s, '@')
	if i < 0 {
		return "", "", false
	}
	return s[:i], s[i+1:], true
}

// match says whether an address is a trap.
func (t *Traps) match(a []byte) bool {
	if t == nil {
		return false
	}
	return t.matchAt(a, lastAt(a))
}

// matchAt is match for an address whose last @ is at position at.
func (t *Traps) matchAt(a []byte, at int) bool {
	if at <= 0 || len(a) > maxRecipient {
		return false
	}
	local, domain := a[:at], a[at+1:]
	if n := len(domain); n > 0 && domain[n-1] == '.' {
		domain = domain[:n-1]
	}
	if n := len(local); n > 2 && local[0] == '"' && local[n-1] == '"' {
		local = local[1 : n-1] // "honeypot"@ is honeypot@, RFC 5321 4.1.2
	}
	c := local[0]
	if isUpper(c) {
		c |= 0x20
	}
	if t.first[c>>6]>>(c&63)&1 == 0 && t.width>>(len(domain)%64)&1 == 0 {
		return false
	}
	return t.inSet(local, domain)
}

func (t *Traps) inSet(local, domain []byte) bool {
	// local@domain, and behind it room for a shorter local part with the same domain.
	var buf, short [maxRecipient + 2]byte
	n := lower(buf[:], local)
	buf[n] = '@'
	end := n + 1 + lower(buf[n+1:], domain)
	if t.domains {
		if _, ok := t.set[string(buf[n:end])]; ok {
			return true
		}
	}
	if _, ok := t.set[string(buf[:end])]; ok {
		return true
	}
	tags := 0
	for i := 1; i < n && tags < maxTags; i++ {
		k := i
		switch c := buf[i]; {
		case c == '+':
			copy(short[:], buf[:i])
		case c == '-' && t.dashes:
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

// lower copies src to dst with ASCII letters in lower case.
func lower(dst, src []byte) int {
	for i, c := range src {
		if isUpper(c) {
			c |= 0x20
		}
		dst[i] = c
	}
	return len(src)
}

// behind says whether a trap stands behind any mark in b. Some of the marks may be the client's own text. That does not
// matter: a client that writes a trap into its own line asks for it, and it cannot hide the true recipient by another
// one.
func (t *Traps) behind(b, mark []byte) bool {
	if t == nil {
		return false
	}
	for {
		var ok bool
		if b, ok = behind(b, mark); !ok {
			return false
		}
		if n := bytes.IndexByte(b[:min(len(b), maxRecipient+1)], '>'); n > 0 && t.match(b[:n]) {
			return true
		}
	}
}

// either says whether to is a trap, whose last @ is at position at, or whether one stands behind any " to=<" in rest.
func (t *Traps) either(to []byte, at int, rest []byte) bool {
	if t.matchAt(to, at) {
		return true
	}
	i := bytes.Index(rest, markTo)
	return i >= 0 && t.behind(rest[i:], markTo)
}

// inList says whether a trap is in a list that blanks or commas separate.
func (t *Traps) inList(b []byte) bool {
	for len(b) > 0 && t != nil {
		n := bytes.IndexAny(b, " ,")
		if n < 0 {
			n = len(b)
		}
		if t.match(bare(b[:n])) {
			return true
		}
		b = b[min(n+1, len(b)):]
	}
	return false
}

// automatic says that a sender only answers other mail: bounces, and callbacks that ask whether a sender exists. Both
// come from the null sender (RFC 5321 4.5.5). Callbacks of Postfix come from double-bounce, those of others from
// postmaster.
func automatic(sender []byte) bool {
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
	return foldEqual(sender, "mailer-daemon") || foldEqual(sender, "postmaster") ||
		len(sender) >= len("double-bounce") && foldEqual(sender[:len("double-bounce")], "double-bounce")
}

var (
	markFrom   = []byte("; from=<")
	markTo     = []byte(" to=<")
	markComma  = []byte(",to=<")
	markRcpt   = []byte("rejected RCPT <")
	markTaken  = []byte("> RCPT <")
	markSender = []byte(" F=<")
)

// hits says that "REPLY; from=<S>[,] to=<R>[,] proto=..." of Postfix counts for a trap.
func (t *Traps) hits(b []byte) bool {
	if t == nil {
		return false
	}
	from, to, rest, ok := envelope(b)
	return ok && !automatic(from) && t.either(to, lastAt(to), rest)
}
