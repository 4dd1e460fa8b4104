package dnsallow

// preset has the providers whose hosts send the mail of millions of people. Blocking one of them blocks real mail, however much
// spam comes with it. Mass mailers and hosting companies are not among them.
var preset = []string{
	"spf:_spf.google.com",            // Gmail, Workspace
	"spf:spf.protection.outlook.com", // Microsoft 365
	"spf:outlook.com",                // Outlook.com, Hotmail
	"spf:icloud.com",                 // Apple
	"spf:gmx.net", "spf:web.de",      // United Internet
	"spf:fastmail.com",
	"spf:_spf.protonmail.ch",
	"spf:spf.zoho.com", "spf:spf.zohomail.com", // Zoho's mailboxes; zoho.com's own record has its mass mailer too
	"spf:mailbox.org",
	"spf:posteo.de",
	"spf:orange.fr",
	"spf:comcast.net",
	"domain:yahoo.com", // Yahoo and AOL: their SPF record lists nothing, and their hosts have names there
}

// Preset returns the shipped list.
func Preset() []Sender {
	list := make([]Sender, 0, len(preset))
	for _, p := range preset {
		s, err := Parse(p)
		if err != nil {
			panic(err) // a test reads them all
		}
		s.Preset = true
		list = append(list, s)
	}
	return list
}
