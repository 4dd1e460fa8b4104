package maillog

// This file recognizes SMTP errors that legitimate clients also cause, and that give an attacker no information. They
// yield events of kind Other, which do not count against the client.

// isTransactionCommand reports whether b begins with a command or stage of a mail transaction, or with ETRN. Errors in
// these commands are not offences, because they come from a mistyped address or follow a rejection that was already
// counted.
func isTransactionCommand(b []byte) bool {
	return startsWithAnyCommand(b, "mail", "rcpt", "data", "bdat", "etrn", "end-of-message")
}

// isResetCommand reports whether b begins with RSET. Sendmail and Postfix send up to two for each deferred or rejected
// message when they reuse a connection. They can thereby exceed a server's limit on commands that send no mail.
func isResetCommand(b []byte) bool { return startsWithCommand(b, "rset") }

// isHarmlessAtLimit reports whether b begins with a command at which a legitimate client can reach Postfix's limits on
// errors, commands or time. The rejections within a transaction have their own lines, and a message with many
// recipients needs many commands. STARTTLS fails if the server cannot use its key or certificate.
func isHarmlessAtLimit(b []byte) bool {
	return isTransactionCommand(b) || isResetCommand(b) || startsWithCommand(b, "starttls")
}

// preAuthFailureReasons lists the AUTH failure reasons that a server gives before it compares any password. The first
// two are from Postfix and Dovecot, and the others are from sasl_errstring in Cyrus SASL.
var preAuthFailureReasons = []string{
	"Invalid authentication mechanism",
	"Invalid base64 data",
	"no mechanism available",
	"bad protocol / cancel",
	"can't request information until later in exchange",
	"mechanism too weak for this user",
	"encryption needed to use mechanism",
}

// failedBeforePasswordCheck reports whether the given reason for a failed login means that no password was compared.
// Such failures are normal, because many clients try CRAM-MD5 first and then log in with PLAIN.
func failedBeforePasswordCheck(reason []byte) bool {
	return hasAnyPrefix(reason, preAuthFailureReasons...)
}
