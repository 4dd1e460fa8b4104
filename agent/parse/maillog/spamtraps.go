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
	set              map[string]bool // lower-case keys: local@domain, local-*@domain or @domain
	hasDomains       bool
	hasDashWildcards bool
}

var errInvalidTrap = errors.New("invalid spamtrap")

// Add adds a spamtrap, given in the config syntax.
func (t *Traps) Add(text string) error {
	entry := strings.ToLower(text)
	at := strings.LastIndexByte(entry, '@')
	local := entry[:max(0, at)]
	domain := strings.TrimSuffix(entry[at+1:], ".")
	name, isWildcard := strings.CutSuffix(local, "-*")

	switch {
	case len(t.set) >= MaxTraps:
		return fmt.Errorf("too many spamtraps (the limit is %d)", MaxTraps)
	case len(text) > maxRecipientLen, strings.ContainsFunc(text, isForbiddenInTrap):
		return fmt.Errorf("%.80q: %w", text, errInvalidTrap)
	case !isTrapDomain(domain):
		return fmt.Errorf("%.80q: %w: %.80q is not a valid domain", text, errInvalidTrap, domain)
	case strings.Contains(name, "*"), isWildcard && name == "":
		return fmt.Errorf("%.80q: %w: * is allowed only as -* at the end of the local part", text, errInvalidTrap)
	}

	if t.set == nil {
		t.set = map[string]bool{}
	}
	t.hasDomains = t.hasDomains || local == ""
	t.hasDashWildcards = t.hasDashWildcards || isWildcard
	t.set[local+"@"+domain] = true
	return nil
}

func isForbiddenInTrap(r rune) bool { return r <= ' ' || strings.ContainsRune("\x7f<>,;\"()[]\\", r) }

func isTrapDomain(domain string) bool {
	hasEmptyLabel := strings.HasPrefix(domain, ".") || strings.Contains(domain, "..")
	return strings.Contains(domain, ".") && !hasEmptyLabel && !strings.Contains(domain, "*")
}

// Len returns the number of spamtraps, or 0 if t is nil.
func (t *Traps) Len() int {
	if t == nil {
		return 0
	}
	return len(t.set)
}

// WithoutDomains returns the set without the whole-domain spamtraps for the given domains. found lists the domains that
// were removed.
func (t *Traps) WithoutDomains(domains []string) (rest *Traps, found []string) {
	if t == nil || !t.hasDomains {
		return t, nil
	}

	rest = t
	for _, domain := range domains {
		domain = strings.TrimSuffix(strings.ToLower(domain), ".")
		if !rest.set["@"+domain] {
			continue
		}

		// Copy the set before the first change, so that t stays as it is.
		if rest == t {
			rest = new(*t)
			rest.set = maps.Clone(t.set)
		}
		delete(rest.set, "@"+domain)
		found = append(found, domain)
	}
	return rest, found
}

// match reports whether an email address is a spamtrap. Like the other match methods, it is false if t is nil.
func (t *Traps) match(address []byte) bool {
	if t == nil || len(address) > maxRecipientLen {
		return false
	}
	local, domain := splitAddress(address)
	if len(local) == 0 || domain == nil {
		return false
	}

	domain = trimSuffix(domain, ".")
	if len(local) > 2 && hasPrefix(local, `"`) && hasSuffix(local, `"`) {
		local = local[1 : len(local)-1] // quoting does not change a local part (RFC 5321, section 4.1.2)
	}
	isWholeDomain := t.has(nil, "", domain)
	if isWholeDomain || t.has(local, "", domain) {
		return true
	}

	// Try the address without its subaddress tag, or with a wildcard in its place: a+b becomes a, and a-b becomes a-*.
	tried := 0
	for i := 1; i < len(local) && tried < maxSubaddressDelimiters; i++ {
		wildcard := ""
		if local[i] == '-' && t.hasDashWildcards {
			wildcard = "-*"
		} else if local[i] != '+' {
			continue
		}

		if t.has(local[:i], wildcard, domain) {
			return true
		}
		tried++
	}
	return false
}

// has reports whether the set contains the concatenation of local, wildcard and "@domain", in lower case.
func (t *Traps) has(local []byte, wildcard string, domain []byte) bool {
	key := make([]byte, 0, maxRecipientLen+len("-*"))
	key = append(key, local...)
	key = append(key, wildcard...)
	key = append(key, domain...)

	for i, c := range key {
		key[i] = toLower(c)
	}
	return t.set[string(key)]
}

// matchAfterMarker reports whether a spamtrap follows any occurrence of marker in b. Forged markers are harmless: a
// client that inserts a spamtrap only incriminates itself, and it cannot hide the real recipient.
func (t *Traps) matchAfterMarker(b []byte, marker string) bool {
	for t != nil && len(b) > 0 {
		b = textAfter(b, marker)
		if t.match(untilClosingAngle(truncate(b, maxRecipientLen+1))) {
			return true
		}
	}
	return false
}

// matchAnyRecipient reports whether a line names a spamtrap, either as its recipient or after any marker in the rest of
// the line.
func (t *Traps) matchAnyRecipient(to, rest []byte, marker string) bool {
	return t.match(to) || t.matchAfterMarker(rest, marker)
}

// matchList reports whether a space- or comma-separated list of addresses contains a spamtrap.
func (t *Traps) matchList(list []byte) bool {
	isSeparator := func(r rune) bool { return r == ' ' || r == ',' }
	for address := range bytes.FieldsFuncSeq(list, isSeparator) {
		if t.match(trimAngleBrackets(address)) {
			return true
		}
	}
	return false
}

// isAutomatedSender reports whether sender is used for bounces or sender verification callouts. Both use the null
// sender (RFC 5321, section 4.5.5). Postfix callouts come from double-bounce, and those of other MTAs from postmaster.
func isAutomatedSender(sender []byte) bool {
	if len(sender) == 0 {
		return true
	}

	local, _ := splitAddress(sender)
	return equalFold(local, "mailer-daemon") || equalFold(local, "postmaster") || hasPrefixFold(local, "double-bounce")
}

// These markers precede an address of the envelope.
const (
	postfixFromMarker      = "; from=<"
	recipientMarker        = " to=<"
	courierToMarker        = ",to=<"
	eximRejectedRcptMarker = "rejected RCPT <"
)

// matchPostfixReply reports whether the end of a Postfix line, "REPLY; from=<SENDER>[,] to=<RECIPIENT>[,] proto=...",
// names a spamtrap as the recipient. Bounces and verification callouts do not count.
func (t *Traps) matchPostfixReply(b []byte) bool {
	envelope, ok := parseEnvelope(b)
	return ok && !isAutomatedSender(envelope.from) && t.matchAnyRecipient(envelope.to, envelope.rest, recipientMarker)
}
