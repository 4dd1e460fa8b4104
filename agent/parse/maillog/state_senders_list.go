package maillog

import "strings"

// SenderNames returns the user names that the parser remembers as senders of outgoing messages.
func (p *Parser) SenderNames() (names []string) {
	for _, text := range p.outgoing.senderNames.byHash.All() {
		user, _, _ := strings.Cut(string(*text), "\x00")
		names = append(names, user)
	}
	return names
}
