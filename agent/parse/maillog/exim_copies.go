package maillog

import (
	"bytes"
	"slices"
)

// A router with the option unseen delivers a copy of a message before the recipient is looked up. Exim logs the copy
// as a delivery to that recipient, although the recipient may then bounce:
//
//	=> archive <nobody@example.org> R=localuser T=maildir
//	** nobody@example.org R=store T=lmtp: ... 550 5.1.1 User doesn't exist
//
// Like an automatic BCC of Postfix, such a copy says nothing about the client.

// EximCopies describes the routers of Exim that have the option unseen.
type EximCopies struct {
	Routers   []string // their names
	Addresses []string // the addresses to which they redirect the copy
}

// isEximCopy reports whether a delivery line is about a copy. line is the text after the mark, and origTo and fields are
// the results of cutEximRecipient.
func (p *eximParser) isEximCopy(line, origTo, fields []byte) bool {
	c := &p.server.EximCopies
	if string(origTo) == "system-filter" {
		return true
	}
	if len(c.Routers) > 0 && slices.Contains(c.Routers, string(firstWord(textAfter(fields, " R=")))) {
		return true
	}

	// The address is the destination or, if it is an alias, among the parents. A local user is logged without a domain.
	route := line[:len(line)-len(fields)]
	for _, address := range c.Addresses {
		target := []byte(address)
		user := textBefore(target, "@")
		isLocal := !contains(target, "@") || hasSuffix(target, "@localhost") || p.isAcceptedDomain(target)
		if bytes.EqualFold(origTo, target) || isLocal && bytes.EqualFold(textBefore(origTo, "@"), user) {
			continue // the client has written to the address itself
		}
		for word := range bytes.FieldsSeq(route) {
			word = bytes.Trim(word, "(),:")
			if bytes.EqualFold(word, target) || isLocal && bytes.EqualFold(word, user) {
				return true
			}
		}
	}
	return false
}
