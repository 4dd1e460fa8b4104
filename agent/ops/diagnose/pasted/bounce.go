package pasted

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/lib/received"
	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// This file takes a pasted bounce apart. A bounce has a delivery report, usually followed by the returned message:
//
//	This is the mail system at host out.example.net.             the reporting MTA
//	<joe@example.org>: host mx.example.org[192.0.2.25] said:     the recipient and the rejecting server
//	    550 5.1.1 User unknown                                   its SMTP reply
//	Content-Type: message/rfc822                                 the start of the returned message
//	From: ann@example.net                                        the sender
//
// Every MTA words the report differently, and pasting destroys the MIME structure, so the parts are found by regular
// expressions. Those for rejections are in rejections.go.

// parseText parses pasted text. The delivery report and the returned message are parsed separately, because the sender
// controls the content of the message. If the text has a report, parseText also returns the text from that message on.
func parseText(text string) (q Question, returned string) {
	q, message := parseReport(text)
	for range maxForwardingDepth {
		if len(q.Rejections) > 0 || message == "" {
			return q, message
		}

		// The bounce may have been forwarded. In that case, what looks like the returned message is the bounce itself.
		// Its first line is a separator, such as "----- Original Message -----".
		_, afterSeparator, _ := strings.Cut(message, "\n")
		forwarded, innerMessage := parseReport(afterSeparator)
		if len(forwarded.Rejections) > 0 || forwarded.AcceptedBy.Known() {
			return forwarded, innerMessage
		}

		// It is no bounce, but its names and addresses may still identify the sender.
		q.Unclassified = appendUnique(q.Unclassified, forwarded.Unclassified)
		q.Names = appendUnique(q.Names, forwarded.Names)
		q.To = appendUnique(q.To, forwarded.To)
		q.Addrs = append(q.Addrs, forwarded.Addrs...)
		message = innerMessage
	}
	return q, ""
}

// maxForwardingDepth is how many times a bounce may have been forwarded before it was pasted.
const maxForwardingDepth = 3

// parseReport parses the delivery report in text. It also returns the original message attached to the report.
func parseReport(text string) (q Question, message string) {
	report, message := splitBounce(text)
	report = truncatePart(report)
	flatText := strings.Join(strings.Fields(report), " ") // one line, because phrases may be wrapped anywhere

	q = Question{
		Kind:         Text,
		Hops:         parseReceivedHeaders(truncatePart(text)),
		Addrs:        findAddrs(report),
		ReportingMTA: findReportingMTA(flatText),
	}

	q.Rejections = parseLoggedRejections(report)
	if len(q.Rejections) == 0 {
		q.Rejections = parseReportedRejections(flatText, q.ReportingMTA)
	}
	if len(q.Rejections) == 0 {
		q.AcceptedBy = findAcceptingHost(flatText)
	}

	// In a conversation, the quoted message is addressed to the person who reports the error.
	if q.isConversation(message) {
		q.findSendersAndRecipients(report, "")
		quoted := truncatePart(message)
		senders := slices.Concat(findMailboxes(quoted, envelopeFrom), findMailboxes(quoted, headerFrom), q.From)
		q.From = slices.DeleteFunc(appendUnique(nil, senders), isMailerDaemon)
	} else {
		q.findSendersAndRecipients(report, truncatePart(message))
	}

	// Collect the remaining email addresses and names, whose role the text does not state.
	words := removeSMTPReplies(report)
	q.Unclassified = slices.DeleteFunc(findMailboxes(words, anyMailboxPattern), func(m string) bool {
		return isMailerDaemon(m) || slices.Contains(q.From, m) || slices.Contains(q.To, m)
	})
	words = anyMailboxPattern().ReplaceAllString(words, " ")
	if len(q.Rejections) > 0 {
		// The URLs in a bounce point to help pages, and not to the sender.
		words = urlPattern().ReplaceAllString(words, " ")
	}
	q.Names = findNames(words)
	return q, message
}

// isConversation reports whether message is an earlier message that a person has quoted, and not one that a bounce
// returns. Both may follow a line such as "-----Original Message-----".
func (q *Question) isConversation(message string) bool {
	separator, _, _ := strings.Cut(message, "\n")
	namesServer := slices.ContainsFunc(q.Rejections, func(r Rejection) bool { return r.By.Known() })
	return q.ReportingMTA == "" && !namesServer && quotedMessageStart().MatchString(separator)
}

// findSendersAndRecipients sets q.From and q.To from a delivery report and the returned message, which may be empty.
func (q *Question) findSendersAndRecipients(report, message string) {
	rejectedSenders := findMailboxes(report, rejectedSenderPattern)
	senders := slices.Concat(
		findMailboxes(report, envelopeFrom),
		findMailboxes(message, envelopeFrom),
		findMailboxes(cmp.Or(message, report), headerFrom),
		rejectedSenders)
	q.From = slices.DeleteFunc(appendUnique(nil, senders), isMailerDaemon)

	q.To = appendUnique(findMailboxes(report, envelopeTo), findMailboxes(message, headerTo))
	// An address at the start of a line counts as a recipient only in a bounce. In other text, it may be part of a
	// signature.
	if q.ReportingMTA != "" || message != "" {
		q.To = appendUnique(q.To, findMailboxes(textBeforeSMTPReply(report), addressAtLineStart))
	}
	// In "550 <ann@example.net>: Sender address rejected", the sender appears where a recipient usually does.
	q.To = slices.DeleteFunc(q.To, func(m string) bool { return slices.Contains(rejectedSenders, m) })

	// As a fallback, look for the recipient in the bounce's prose, such as "Your message to ...".
	if len(q.To) == 0 {
		q.To = slices.DeleteFunc(findMailboxes(report, recipientPhrasePattern), func(m string) bool {
			return slices.Contains(q.From, m)
		})
	}
}

// returnedMessageStart matches the start of the original message in a bounce. It covers Postfix and other MIME bounces,
// Exim, qmail, GMX, Gmail, OpenSMTPD and Exchange, whose text is localized.
var returnedMessageStart = lazyRegexp(`(?im)^(?:content-type: *(?:message/rfc822|text/rfc822-headers)|` +
	`-+ ?this is a copy of |--- below this line is a copy|` +
	`-+ ?the header of the original|` + quotedMessageExpr + `|` +
	`\s*below is a copy of the original|original message headers:|` +
	`urspr.ngliche nachrichtenkopfzeilen:|urspr.ngliche nachrichtenk.pfe:|` +
	`en-t.tes de(?: message d'origine|s? messages? d'origine| l'original)` + colonExpr + `)`)

// quotedMessageExpr matches the line that mail clients put before a quoted message.
const quotedMessageExpr = `-+ ?(?:original message|urspr.ngliche nachricht|message d'origine) ?-+`

var quotedMessageStart = lazyRegexp(`(?i)^` + quotedMessageExpr)

// maxPartSize limits the bytes parsed of a delivery report and of the returned message. The relevant information is at
// the start of each.
const maxPartSize = 32 << 10

func truncatePart(text string) string {
	return strings.ToValidUTF8(text[:min(len(text), maxPartSize)], "")
}

// splitBounce splits text into the delivery report and the returned message. If there is no returned message, or
// nothing before it, all of text is the report.
func splitBounce(text string) (report, message string) {
	if at := returnedMessageStart().FindStringIndex(text); at != nil && strings.TrimSpace(text[:at[0]]) != "" {
		return text[:at[0]], text[at[0]:]
	}
	return text, ""
}

// The patterns of this package have a dot for each accented letter, which becomes U+FFFD unless it is in UTF-8. A word
// of one letter lists both forms instead, because a dot would match any other such word.

// colonExpr matches a colon. In French, a no-break space precedes it, which also becomes U+FFFD unless it is in UTF-8.
const colonExpr = `[ \x{FFFD}]?:`

// These parts of regular expressions each have one group, which captures the name or the email address.
const (
	hostNameExpr = `((?:[\pL\d_-]+\.)+[\pL\d-]+)`
	mailboxExpr  = "([\\pL\\d.!#$%&'*+/=?^_{|}~-]+@(?:[\\pL\\d_-]+\\.)+[\\pL\\d-]+)"
)

var (
	// These patterns match the sender and the recipient in header fields, SMTP commands and log lines.
	envelopeFrom = lazyRegexp(`(?im)(?:^return-path: *<?|^x-postfix-sender: *rfc822; *|^x-envelope-from: *<?|` +
		`\bmail from: ?<|\b(?:from|F)=<|envelope-from <|a message sent by\s+<|<= )` + mailboxExpr)
	headerFrom = lazyRegexp(`(?im)^(?:from|von|de|da|van): *(?:[^\n<]*<)?` + mailboxExpr)
	headerTo   = lazyRegexp(`(?im)^to: *(?:[^\n<]*<)?` + mailboxExpr)
	envelopeTo = lazyRegexp(`(?im)(?:^(?:final|original)-recipient: *rfc822; *|\brcpt to: ?<|\bto=<|` +
		`\binvalid recipient: <|\b[45]\.\d{1,3}\.\d{1,3} <|` +
		`\brejected RCPT <|\b[45]\d\d(?:[ -][45]\.\d{1,3}\.\d{1,3})? <|(?:=>|->|\*\*|==) |^\s*"?<)` + mailboxExpr)

	// rejectedSenderPattern matches the reply of Postfix and other MTAs to a rejected MAIL FROM address.
	rejectedSenderPattern = lazyRegexp(`(?i)` + mailboxExpr + `>?:? sender address rejected`)

	// addressAtLineStart matches an email address at the start of a line, which is how many bounces list a recipient.
	// It also matches addresses in signatures.
	addressAtLineStart = lazyRegexp(`(?m)^\s*"?` + mailboxExpr)

	// recipientPhrasePattern matches a recipient in a sentence in English, German, French, Spanish, Italian or Dutch.
	// It does not match "reply to", which refers to a sender.
	recipientPhrasePattern = lazyRegexp(`(?i)(?:messages?|e?-?mails?|delivered|deliver|sent|wrote|` +
		`nachricht|zugestellt|zustellung|remis|parvenu|distribu.|` +
		`mensaje|correo|entregado|messaggio|consegnato|bericht|bezorgd)` +
		`(?: (?:to|for|an|f.r|[à\x{FFFD}]|pour|a|para|per|aan|voor)):? ["'<(]*` + mailboxExpr)

	anyMailboxPattern = lazyRegexp(mailboxExpr)
)

// removeSMTPReplies removes the paragraphs that are SMTP replies. Host names in a reply refer to services that the
// rejecting server uses, such as a DNSBL, so they must not be mistaken for the sender.
func removeSMTPReplies(text string) string {
	parts := slices.DeleteFunc(strings.Split(text, "\n\n"), replyParagraphPattern().MatchString)
	return strings.Join(parts, "\n\n")
}

// textBeforeSMTPReply returns the text before the first SMTP reply. An email address after the reply may be part of a
// signature.
func textBeforeSMTPReply(text string) string {
	if at := replyCode().FindStringIndex(text); at != nil {
		return text[:at[0]]
	}
	return text
}

var (
	replyParagraphPattern = lazyRegexp(`^\s*[45]\d\d[ -]`)
	replyCode             = lazyRegexp(`(?m)(?:^|[\s:;'"<(>#])(?:[45]\d\d[ -]|#?[45]\.\d{1,3}\.\d{1,3}\b)`)
	hostNamePattern       = lazyRegexp(hostNameExpr)
	urlPattern            = lazyRegexp(`(?i)\bhttps?://\S+`)
)

// maxCandidates limits the matches of a pattern. It exceeds maxMatches, because many matches are repeats or invalid.
const maxCandidates = 4 * maxMatches

// findNames returns the host and domain names in text, without a leading "www.".
func findNames(text string) (names []string) {
	for _, match := range hostNamePattern().FindAllString(text, maxCandidates) {
		if name, ok := resolve.NormalizeHostName(match); ok {
			names = appendUnique(names, []string{strings.TrimPrefix(name, "www.")})
		}
	}
	return names
}

// findMailboxes returns the distinct email addresses that the first group of pattern captures in text.
func findMailboxes(text string, pattern func() *regexp.Regexp) (found []string) {
	for _, m := range pattern().FindAllStringSubmatch(text, maxCandidates) {
		found = appendUnique(found, []string{strings.Trim(m[1], ".")})
	}
	return found
}

// appendUnique appends the strings that list lacks, ignoring case, until it has maxMatches elements.
func appendUnique(list, more []string) []string {
	for _, s := range more {
		isListed := slices.ContainsFunc(list, func(o string) bool { return strings.EqualFold(o, s) })
		if !isListed && len(list) < maxMatches {
			list = append(list, s)
		}
	}
	return list
}

// isMailerDaemon reports whether mailbox is an address from which MTAs send bounces.
func isMailerDaemon(mailbox string) bool {
	local, _, _ := strings.Cut(strings.ToLower(mailbox), "@")
	return local == "mailer-daemon" || local == "postmaster" || strings.HasPrefix(local, "microsoftexchange")
}

// reportingMTAPatterns match the host that generated a bounce, for Postfix, qmail, Exim, Exchange in four languages,
// and any DSN (RFC 3464, section 2.2.2).
var reportingMTAPatterns = lazyRegexpsIgnoreCase(
	`mail system at host `+hostNameExpr,
	`qmail-send program at `+hostNameExpr,
	`on the queue on `+hostNameExpr,
	`(?:generating server|generierender server|serveur de g.n.ration|`+
		`server di generazione|dsn generated by)`+colonExpr+` `+hostNameExpr,
	`reporting-mta: ?dns; ?`+hostNameExpr,
	`delivery status notification from `+hostNameExpr,
	`from: (?:mail delivery (?:system|subsystem) )?<?mailer-daemon@`+hostNameExpr,
)

// findReportingMTA returns the name of the host that generated the bounce, or "".
func findReportingMTA(flatText string) string {
	for _, pattern := range reportingMTAPatterns {
		if m := pattern().FindStringSubmatch(flatText); m != nil {
			if name, ok := resolve.NormalizeHostName(m[1]); ok {
				return name
			}
		}
	}
	return ""
}

var (
	receivedStart    = lazyRegexp(`(?im)^received: +from `)
	headerFieldStart = lazyRegexp(`(?m)^[A-Za-z][\w-]*: `)
	// reverseNamePattern matches the client's DNS name in "from HELO (NAME [ADDRESS])".
	reverseNamePattern = lazyRegexp(`(?i)\(` + hostNameExpr + `\.? [\[(]`)
)

// parseReceivedHeaders returns the hops in the Received fields of pasted text.
func parseReceivedHeaders(text string) (hops []Hop) {
	for _, match := range receivedStart().FindAllStringIndex(text, maxMatches) {
		// The field ends at the next field name. Indentation is unreliable, because pasting may remove it.
		start := match[1]
		field := text[start:min(len(text), start+maxLineLength)]
		if end := headerFieldStart().FindStringIndex(field); end != nil {
			field = field[:end[0]]
		}

		hop := received.Parse("from " + strings.Join(strings.Fields(field), " "))
		if by := hostNamePattern().FindString(hop.By); by != "" {
			hops = append(hops, Hop{From: sendingHost(&hop), By: parseHost(by)})
		}
	}
	return hops
}

// sendingHost returns the client of a hop. A diagnosis blocks nothing, so it may guess where the field has a form
// that package received does not trust, such as that of Exchange or qmail.
func sendingHost(hop *received.Hop) (host Host) {
	if hop.Client.IsGlobalUnicast() {
		host.Addr = hop.Client
	} else if addrs := findAddrs(hop.From); len(addrs) > 0 && !hop.Client.IsValid() {
		host.Addr = addrs[len(addrs)-1]
	}

	// The first word is the name from HELO. The name that the server found in the DNS is more reliable.
	name, _, _ := strings.Cut(hop.From, " ")
	if m := reverseNamePattern().FindStringSubmatch(hop.From); m != nil {
		name = m[1]
	}
	host.Name, _ = resolve.NormalizeHostName(name)
	return host
}

// parseHost parses a host name or an IP address.
func parseHost(text string) Host {
	if a, ok := received.ParseAddr(text); ok {
		return Host{Addr: a}
	}
	name, _ := resolve.NormalizeHostName(text)
	return Host{Name: name}
}
