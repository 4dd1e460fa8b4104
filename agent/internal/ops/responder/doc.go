// Package responder is a small SMTP server for senders that are blocked. It refuses every recipient with one sentence that says
// why, so that the text arrives in the sender's queue or in a bounce. It takes no mail.
//
//	220 mx.example.org ESMTP
//	EHLO mail.example.net         250 with STARTTLS, because some senders speak only with encryption
//	MAIL FROM:<a@example.net>     250
//	RCPT TO:<b@example.org>       450 4.7.1 mx.example.org refuses mail from 192.0.2.7 since ...
//	QUIT                          221
//
// An earlier refusal would not be heard: many servers take a 5xx greeting for a broken server, and try for days.
//
// Nothing that a client sends is believed, kept or sent back. A conversation has a bounded time, number of commands and amount of
// memory, and so has a [Server] a number of conversations.
//
// A [Responder] (responder.go) implements tell_blocked with this server. The kernel reports at most 20 SYNs of blocked
// sources a second. If a source may be told why it is blocked, the kernel passes its retransmitted SYN and redirects
// the connection to the Server; the mail server never sees it (see [bpf.Shield.AnswerAt]). harm.go detects when replies
// would cause harm, text.go has the reply texts, and token.go signs the link in them.
package responder
