package dnsallow

// presetRules lists the mailbox providers that send mail for millions of users. Blocking one of their hosts would block
// legitimate mail, even if that host also sends a lot of spam. Bulk mailers and hosting companies are not included.
var presetRules = []string{
	"spf:_spf.google.com",            // Gmail, Workspace
	"spf:spf.protection.outlook.com", // Microsoft 365
	"spf:outlook.com",                // Outlook.com, Hotmail
	"spf:icloud.com",                 // Apple
	"spf:gmx.net", "spf:web.de",      // United Internet
	"spf:fastmail.com",
	"spf:_spf.protonmail.ch",
	// These two SPF records cover Zoho's mailboxes. The record of zoho.com is not used, because it also includes Zoho's
	// bulk mailer.
	"spf:spf.zoho.com", "spf:spf.zohomail.com",
	"spf:mailbox.org",
	"spf:posteo.de",
	"spf:orange.fr",
	"spf:comcast.net",
	"domain:yahoo.com", // Yahoo and AOL: the SPF record lists no addresses, but the PTR names are in this domain
}

// Preset returns the built-in rules for large mailbox providers.
func Preset() []Sender {
	list := make([]Sender, 0, len(presetRules))
	for _, p := range presetRules {
		s, err := Parse(p)
		if err != nil {
			panic(err) // unreachable: a test parses every preset
		}
		s.Preset = true
		list = append(list, s)
	}
	return list
}
