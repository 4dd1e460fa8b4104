package dnsallow

// preset lists the mailbox providers that send mail for millions of users. Blocking one of their hosts blocks
// legitimate mail, however much spam it also sends. Bulk mailers and hosting companies are not included.
var preset = []string{
	"spf:_spf.google.com",            // Gmail, Workspace
	"spf:spf.protection.outlook.com", // Microsoft 365
	"spf:outlook.com",                // Outlook.com, Hotmail
	"spf:icloud.com",                 // Apple
	"spf:gmx.net", "spf:web.de",      // United Internet
	"spf:fastmail.com",
	"spf:_spf.protonmail.ch",
	// These records cover Zoho's mailboxes. The record of zoho.com also includes its bulk mailer.
	"spf:spf.zoho.com", "spf:spf.zohomail.com",
	"spf:mailbox.org",
	"spf:posteo.de",
	"spf:orange.fr",
	"spf:comcast.net",
	"domain:yahoo.com", // Yahoo and AOL: the SPF record lists no addresses, but the PTR names are in this domain
}

// Preset returns the built-in rules for large mailbox providers.
func Preset() []Sender {
	list := make([]Sender, 0, len(preset))
	for _, p := range preset {
		s, err := Parse(p)
		if err != nil {
			panic(err) // unreachable: a test parses every preset
		}
		s.Preset = true
		list = append(list, s)
	}
	return list
}
