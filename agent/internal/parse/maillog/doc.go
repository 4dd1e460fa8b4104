// Package maillog turns a line of a mail server's log into at most one Event. It does not follow files, ask DNS, or
// judge: what an event means is for package score. On request it also tells what became of the mail that our own side
// sends, see Outgoing (outgoing.go).
//
//	line -> headers (header.go, header_forms.go) -> Parser (parser.go) -> a type for each mail server (postfix.go, ...) -> Event
//
// To add a line, find the function in the server's file that reads its neighbours, and add a row to its table or a case.
// Match fixed words from the start of the message to the address. Log lines are hostile: the address counts only where
// the server itself writes it, and if that place is not certain there is no event. Put the line into testdata/SERVER.txt,
// and into testdata/hostile.txt once for each text of a client in it. Give the fuzz tests (mta_test.go, fuzz_test.go) its
// pattern, run go test -update, and read the diff.
//
// To add a server, give it a constant and its tags in servers.go, and a type with a parse method that Parser.event calls.
// Package tail finds the logs of the server by its table in agent/internal/logs/tail/discover_daemons.go.
//
// # Files
//
//	parser.go     Parser; event.go: Event; servers.go: the supported servers and their syslog tags
//	header*       what precedes the message: syslog headers, timestamps, journal and container records
//	postfix*, exim*, opensmtpd*, courier*, sendmail.go, dovecot.go, cyrus.go, saslauthd.go
//	              the parser for each server
//	format.go     events from user-defined patterns; see package format
//	state*        what is kept between lines (queue IDs, logins, senders), and its encoding for restarts
//	dnsbl*        DNSBL names in rejections; reply.go: SMTP replies; harmless.go: errors that are not offences
//	outgoing.go   outgoing mail; remote_reject.go: its rejection by other servers; mua.go: mail clients
//	traps.go      spam traps
//	redact.go     removal of secrets from lines; excerpt.go: lines for reports to third parties
//
// addr.go, hash.go, loginname.go and text.go have helpers that all parsers use.
package maillog
