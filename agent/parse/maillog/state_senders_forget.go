package maillog

import "strings"

// ForgetSenders erases the given user names or program paths from the parser's memory. Delivery results for their
// undelivered messages are no longer reported under these names.
func (p *Parser) ForgetSenders(names ...string) {
	for _, text := range p.outgoing.senderNames.byHash.All() {
		user, path, _ := strings.Cut(string(*text), "\x00")
		for _, name := range names {
			isUnderPath := path != "" && strings.HasPrefix(path+"/", name+"/")
			if strings.EqualFold(user, name) || isUnderPath {
				clear(*text)
				*text = nil
			}
		}
	}
}

// NameHashes returns the values that Event.User has for a name: as a login, as a rejected recipient, and as a mailbox.
func (p *Parser) NameHashes(name string) []uint64 {
	b := []byte(name)
	if len(b) == 0 {
		return nil
	}
	return []uint64{p.userHash(b), p.recipientHash(b), p.mailboxHash(b)}
}
