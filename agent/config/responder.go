package config

import "strings"

// TellBlocked holds the settings of the SMTP responder. By default, the packets of a blocked client are dropped. With
// tell_blocked, the responder answers the client in place of the mail server, and explains the block.
type TellBlocked struct {
	Enabled bool
	Contact string // contact shown to blocked senders; defaults to the postmaster
}

// maxContactLength limits the operator's contact details, so that the rejection message that ends with them fits into
// one SMTP reply line.
const maxContactLength = 150

// checkTellBlocked validates the tell_blocked and contact keys.
func (c *checker) checkTellBlocked(raw *rawConfig) {
	contact := strings.TrimSpace(raw.Contact)
	c.cfg.TellBlocked = TellBlocked{Enabled: raw.TellBlocked, Contact: contact}

	invalidAt := strings.IndexFunc(contact, func(r rune) bool { return r != ' ' && !isVisibleASCII(r) })
	switch {
	case invalidAt >= 0:
		c.errorf("contact", "use only printable ASCII, because the text is sent in an SMTP reply",
			"invalid character %.1q", contact[invalidAt:])
	case len(contact) > maxContactLength:
		c.errorf("contact", "shorten the text, or use the URL of a web page with the details",
			"the text is too long: %d characters (maximum %d)", len(contact), maxContactLength)
	}
}
