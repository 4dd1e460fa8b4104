// Package maillog parses each line of a mail server's log into at most one Event. It does not tail files, query DNS or
// apply policy; package score evaluates the events. It can also report the delivery results of locally originated mail;
// see Outgoing. An event that the rest of its session may show to be harmless can be held back; see Options.HoldEvents.
//
//	line -> headerParser (header.go) -> Parser (parser.go) -> per-server parser (postfix.go, ...) -> Event
//
// For example, this line yields an event of the kind UnknownRecipient with the source 192.0.2.7:
//
//	Mar  2 10:00:00 mx postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[192.0.2.7]: 550 5.1.1 <x@example.org>:
//	Recipient address rejected: User unknown in local recipient table; from=<a@example.net> to=<x@example.org> ...
//
// # Conventions
//
// A parse function that takes an *Event fills it in, and reports whether the line is an event. After a false result,
// the event may be partly filled and is discarded. A cut function returns the remaining text, like bytes.CutPrefix.
//
// # Extending the parsers
//
// To support a new kind of line, find the function in the server's files that parses similar lines, and add a table row
// or a case. Match literal text from the start of the message up to the address. Log lines contain untrusted input, so
// an address counts only in a position that the server controls, and an ambiguous line yields no event. Add the line to
// testdata/SERVER.txt, and to testdata/hostile.txt once for each client-controlled field. Add its pattern to the fuzz
// tests: the template to line_templates_test.go, and the position of the address to mta_test.go or, for Postfix, to
// fuzz_test.go. Then run go test -update, and review the diff.
//
// To add an event kind, add a constant and a row to kinds.go. If the kind has its own rule, do the same in
// agent/config/rules/rules.go. The tests of the two packages report what is missing.
//
// To support a new server, add a constant and its syslog tags to servers.go, and a type with a parse method that
// Parser.dispatch calls. Package discover finds the server's logs with the table in
// agent/logs/daemons/daemons.go.
//
// # State
//
// A client's events do not depend on the lines of other clients. State is kept in maps by session or client, each with
// a stated limit; see maxSessions and Options.MaxPending. A parser that relates several lines needs a script in
// interleave_test.go. There are five exceptions:
//
//   - Facts about the server, such as its domains, are learned from all lines.
//   - While a password database is down, no client's failed logins count; see held_logins_outage.go.
//   - The line of saslauthd names no client, so overlapping failures count without a login name; see saslNameMatcher.
//   - The line after one that a logger may have split is not trusted; see courier_login.go and format_split.go.
//   - Nor are the lines that a local user may have put into an entry of Exim; see exim_forgery.go.
//
// # Files
//
//	parser.go     Parser; event.go: Event; kinds.go: the table of event kinds
//	servers.go    the supported servers and their syslog tags
//	header*       what precedes the message: syslog headers, timestamps, and prefixes such as grep's
//	postfix*, exim*, opensmtpd*, courier*, sendmail*, dovecot*, cyrus.go, saslauthd.go
//	              the parser for each server
//	format*       events from user-defined patterns; see package format
//	state*        state kept between lines (queue IDs, logins, senders), and its encoding for restarts
//	dnsbl*        DNSBL rejections; smtp_reply.go: SMTP replies; harmless_errors.go: errors that are not offences
//	unknown_recipient.go  the wordings for a recipient that does not exist; blindness.go: what the parser misses
//	held*         offences that wait for the rest of their session; greetings.go: sessions that only greet
//	outgoing.go   outgoing mail; remote_reject.go: its rejection by other servers
//	mua*          fingerprints of mail clients
//	spamtraps.go  spamtrap addresses
//	redact.go     removal of secrets from lines; excerpt.go: log excerpts for abuse reports
//
// addr.go, hash.go, loginname.go, bytescan.go and byteclass.go contain helpers that all parsers use.
package maillog
