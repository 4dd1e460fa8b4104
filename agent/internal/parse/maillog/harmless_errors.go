package maillog

// This file recognizes failures that reveal nothing to an attacker and that legitimate clients also cause. Each server
// logs them differently. They yield events of kind Other.

// thunderbirdHelo is what Thunderbird's account wizard sends to each SMTP port without waiting for the greeting, with
// the line end escaped as in a log.
const thunderbirdHelo = `EHLO we-guess.mozilla.org\r\n`

// isProbe reports whether text, which a client sent too early, only tests that the server is there: a monitor's QUIT,
// or the EHLO and QUIT of Thunderbird's account wizard.
func isProbe(text []byte) bool {
	text, wizard := cutPrefix(text, thunderbirdHelo)
	if wizard && (len(text) == 0 || text[0] == '"') { // Exim puts the text in quotes
		return true
	}
	return len(text) >= 4 && hasPrefixFold(text, "quit") && (len(text) == 4 || !isAlnum(text[4]))
}

// inTransaction reports whether b begins with a command or stage of a mail transaction, or with ETRN. A syntax or
// sequence error there comes from a mistyped address, or follows from a rejection that has already counted.
func inTransaction(b []byte) bool {
	for _, name := range [...]string{"mail", "rcpt", "data", "bdat", "etrn", "end-of-message"} {
		if n := len(name); len(b) >= n && hasPrefixFold(b, name) && (len(b) == n || !isAlnum(b[n])) {
			return true
		}
	}
	return false
}

// uncheckedReasons are the reasons for a failed AUTH that are given before any password is compared. The first two are
// from Postfix and Dovecot, the others from sasl_errstring in Cyrus SASL.
var uncheckedReasons = [...]string{
	"Invalid authentication mechanism",
	"Invalid base64 data",
	"no mechanism available",
	"bad protocol / cancel",
	"can't request information until later in exchange",
	"mechanism too weak for this user",
	"encryption needed to use mechanism",
}

// passwordUnchecked reports whether a login failed for a reason that says nothing about the password. Many clients try
// CRAM-MD5 first, and then log in with PLAIN.
func passwordUnchecked(reason []byte) bool {
	for _, s := range &uncheckedReasons {
		if hasPrefix(reason, s) {
			return true
		}
	}
	return false
}
