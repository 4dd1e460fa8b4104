package config

import "strings"

// TellBlocked is whether and how blocked senders hear why they are blocked.
type TellBlocked struct {
	On      bool
	Contact string // where they can ask; "": the postmaster
}

// maxContact keeps the refusal, of which the contact is the end, within one line of SMTP.
const maxContact = 150

func (c *checker) tellBlocked(f *file) {
	t := TellBlocked{On: f.TellBlocked, Contact: strings.TrimSpace(f.Contact)}
	switch odd := strings.IndexFunc(t.Contact, func(r rune) bool { return r < ' ' || r > '~' }); {
	case odd >= 0:
		c.fault("$.contact", "write it in ASCII: it becomes part of an answer of SMTP", "has the character %.1q", t.Contact[odd:])
	case len(t.Contact) > maxContact:
		c.fault("$.contact", "the address of a web page has room for more", "%d characters are too many: at most %d", len(t.Contact), maxContact)
	}
	c.cfg.TellBlocked = t
}
