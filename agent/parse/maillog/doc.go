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
// A new mail server needs these changes in this package:
//
//   - servers.go: a constant, its name, its syslog tags, and whether it logs the domains of senders. The numbers of the
//     existing constants are stored, and must not change.
//   - SERVER.go: a type with a parse method. New sets it up, and Parser.parseMessage calls it.
//   - SERVER_progress.go: what a line says about the fate of a message, for the command `why`. progress.go and
//     progress_context.go select it.
//   - state.go: each table of the type, so that a restart does not lose it; see savedState.
//   - coverage.go, if the server is no SMTP server, or if some of its lines prove nothing about its log.
//   - held.go and held_rejections.go, if it does not log the start or the end of a session.
//   - login_fallbacks.go, if its failed logins have a session ID instead of a SASL mechanism.
//   - testdata/SERVER.txt, the fuzz tests, and scripts in interleave_test.go and restart_test.go.
//
// It needs these outside the package:
//
//   - agent/logs/daemons: a row in daemons.All, with the names of its processes, units and log files.
//   - agent/logs/mtaconf: a file with the readers of its config, and their row in the table in servers.go.
//   - agent/logs/logsearch/follow.go, if it does not log Message-IDs.
//   - agent/detect/mtareject/rejected_sources.go, if it logs the end of each session.
//   - agent/api/accounts.go, if it can report outgoing mail.
//   - agent/lib/received and agent/ops/diagnose/pasted, if its Received headers or its bounces have a new form.
//   - ctl/manual: its name in mxshield.yaml and openapi.yaml, and its setup in the pages.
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
// The state is saved across restarts. savedState lists what it holds, and what a restart loses.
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
//	migrate.go    the state of the releases up to 0.14.0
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
