// Package responder is a small SMTP server for blocked senders. It rejects every recipient with a one-sentence
// explanation, which then appears in the sender's mail queue or in a bounce. It accepts no mail.
//
//	220 mx.example.org ESMTP
//	EHLO mail.example.net         250 with STARTTLS, because some senders require TLS
//	MAIL FROM:<a@example.net>     250
//	RCPT TO:<b@example.org>       450 4.7.1 mx.example.org has blocked mail from 192.0.2.7 since ...
//	QUIT                          221
//
// An earlier rejection would not reach the sender: many MTAs treat a 5xx greeting as a server failure and retry for
// days.
//
// Client input is never trusted, stored or echoed. Each session is limited in duration, commands and memory, and a
// [Server] limits the number of sessions.
//
// A [Responder] (responder.go) implements tell_blocked with this server. The kernel reports at most 20 SYNs per second
// from blocked sources. If a source is eligible for an explanation, the Responder invites it: the kernel passes its
// retransmitted SYN and redirects the connection to the Server, so the MTA never sees it (see [bpf.Shield.AnswerAt]).
// reply_preconditions.go detects when replies would cause harm, rejection_text.go builds the reply texts, and token.go
// signs the link in them.
package responder
