package diagnose

import (
	"regexp"

	"github.com/mxshield/mxshield/agent/internal/logs/logsearch"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file explains in plain words why a mail server rejected a message. A log line has an event kind, which the log
// parser assigns. A bounce has only the SMTP reply, so its kind is guessed from phrases: "550 5.1.1 User unknown" is an
// unknown recipient. A reply that matches no phrase is quoted.

// describeKind returns the outcome of a message with an event of kind k, or "" if the kind does not determine it.
func describeKind(k maillog.Kind) string {
	if k == maillog.Delivered || k == maillog.Recipient {
		return "accepted"
	}
	if k == maillog.RelayDenied {
		return k.Info().Rejection + ". To send mail to other domains, a user must log in: " +
			"turn on SMTP authentication in the mail client"
	}
	return k.Info().Rejection
}

// relayDenialPattern matches the phrases with which MTAs deny relaying.
var relayDenialPattern = regexp.MustCompile(`(?i)\brelay(?:ing)? (?:\w+ )?` +
	`(?:denied|prohibited|not (?:permitted|allowed))|\b(?:unable to|not(?: permitted to| allowed to)?) relay\b`)

var dnsblReplyPattern = regexp.MustCompile(`(?i)blocked using|black ?list|block ?list|listed (?:at|by|in|on) |` +
	`\b(?:rbl|dnsbl)\b|spamhaus|blocked by [\w-]+\.[\w.-]*[a-z]{2}\b`)

// replyKinds maps common phrases in SMTP replies to event kinds. The first match wins.
var replyKinds = []struct {
	kind  maillog.Kind
	words *regexp.Regexp
}{
	{maillog.Greylisted, regexp.MustCompile(`(?i)gr[ea]y.?list`)},
	{maillog.UnknownRecipient, regexp.MustCompile(`(?i)[45]\.1\.1\b|` +
		`(?:user|recipient|mailbox|address)(?: is)? (?:unknown|not found)|` +
		`unknown (?:user|recipient|mailbox)|no such (?:user|recipient|mailbox)|RecipNotFound`)},
	{maillog.DNSBLReject, dnsblReplyPattern},
	{maillog.RelayDenied, relayDenialPattern},
	{maillog.NoRDNS, regexp.MustCompile(`(?i)find your (?:reverse )?hostname|reverse (?:dns|lookup)|\bptr\b`)},
	{maillog.SenderReject, regexp.MustCompile(`(?i)sender address rejected|\bSPF\b|\bDMARC\b`)},
	{maillog.SpamReject, regexp.MustCompile(`(?i)\bspam\b|virus|malware`)},
	{maillog.RateLimit, regexp.MustCompile(`(?i)too many|rate limit|too fast`)},
}

// dnsblErrorText explains a rejection that occurs when a DNSBL responds with an error code. The MTA mistakes the code
// for a listing and rejects every client.
const dnsblErrorText = "a DNSBL is returning an error code, which makes the mail server reject all mail. " +
	"The sender is not at fault. Query the DNSBL through your own DNS resolver"

// isDNSBLErrorReply reports whether a reply names a DNSBL and then quotes an error message of that list.
func isDNSBLErrorReply(reply string) bool {
	at := dnsblReplyPattern.FindStringIndex(reply)
	return at != nil && maillog.IsDNSBLError([]byte(reply[at[0]:]))
}

// mailboxFullReply matches over-quota replies. The log parser has no event kind for them, because a full mailbox is no
// evidence against the client.
var mailboxFullReply = regexp.MustCompile(`(?i)[45]\.2\.2\b|quota|mailbox (?:is )?full`)

// rejectionKind returns the kind of a rejection. If the parser's kind does not determine the outcome, it goes by the
// words of the reply.
func rejectionKind(kind maillog.Kind, reply string) maillog.Kind {
	if describeKind(kind) != "" || mailboxFullReply.MatchString(reply) {
		return kind
	}
	for _, r := range replyKinds {
		if r.words.MatchString(reply) {
			return r.kind
		}
	}
	return kind
}

// isDNSBLFailure reports whether the MTA rejected a message because a DNSBL returned an error code.
func isDNSBLFailure(kind maillog.Kind, reply string) bool {
	return (kind == maillog.DNSBLReject || kind == maillog.None || kind == maillog.Other) && isDNSBLErrorReply(reply)
}

// describeRejection explains in plain words why an MTA rejected a message.
func describeRejection(kind maillog.Kind, reply string) string {
	switch words := describeKind(rejectionKind(kind, reply)); {
	case isDNSBLFailure(kind, reply):
		return dnsblErrorText
	case words != "":
		return words
	case mailboxFullReply.MatchString(reply):
		return "the mailbox is full"
	case reply == "":
		return "no reason given"
	}
	return quoted(reply)
}

// IsUnknownRecipient reports whether an MTA rejected a recipient because the mailbox does not exist.
func IsUnknownRecipient(kind maillog.Kind, reply string) bool {
	k := rejectionKind(kind, reply)
	return (k == maillog.UnknownRecipient || k == maillog.Trap) && !isDNSBLFailure(kind, reply)
}

// describeLogEvent explains in plain words what happened to the message in a log match.
func describeLogEvent(m *logsearch.Match) string {
	if m.DNSBLFailed { // m.Line may end before the list's explanation
		return dnsblErrorText
	}
	if m.Node != "" && describeKind(m.Kind) == "" {
		return "see the log on " + m.Node + " for the reason"
	}
	return describeRejection(m.Kind, FindReply(m.Line))
}
