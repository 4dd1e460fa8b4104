package diagnose

import (
	"fmt"
	"net/netip"
	"regexp"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/logs/logsearch"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file composes the sentences that the helpdesk reads to the customer. Untrusted text is always quoted.

var kindDescriptions = map[maillog.Kind]string{
	maillog.Delivered: "accepted", maillog.Recipient: "accepted",
	maillog.UnknownRecipient: "user unknown", maillog.Trap: "user unknown", maillog.DNSBLReject: "a DNS list names the sender's host",
	maillog.RelayDenied: "this server takes no mail for that recipient", maillog.NoRDNS: "the sender's host has no valid name in the DNS",
	maillog.HeloReject: "the sender's host gave a name that is not accepted", maillog.SenderReject: "the sender's address is not accepted",
	maillog.RateLimit: "too many connections or messages", maillog.Greylisted: "unknown senders must try again after some minutes (greylisting)",
	maillog.SpamReject: "it looks like spam", maillog.TooManyErrors: "too many errors in one connection",
}

var dnsblReplyPattern = regexp.MustCompile(`(?i)blocked using|black ?list|block ?list|listed (?:at|by|in|on) `)

// replyKinds maps common phrases in SMTP replies to event kinds. The first match wins.
var replyKinds = []struct {
	kind  maillog.Kind
	words *regexp.Regexp
}{
	{maillog.Greylisted, regexp.MustCompile(`(?i)gr[ea]y.?list`)},
	{maillog.UnknownRecipient, regexp.MustCompile(`(?i)[45]\.1\.1\b|(?:user|recipient|mailbox|address)(?: is)? (?:unknown|not found)|unknown (?:user|recipient|mailbox)|no such (?:user|recipient|mailbox)|RecipNotFound`)},
	{maillog.DNSBLReject, dnsblReplyPattern},
	{maillog.RelayDenied, regexp.MustCompile(`(?i)relay`)},
	{maillog.NoRDNS, regexp.MustCompile(`(?i)find your (?:reverse )?hostname|reverse (?:dns|lookup)|\bptr\b`)},
	{maillog.SenderReject, regexp.MustCompile(`(?i)sender address rejected|\bSPF\b|\bDMARC\b`)},
	{maillog.SpamReject, regexp.MustCompile(`(?i)\bspam\b|virus|malware`)},
	{maillog.RateLimit, regexp.MustCompile(`(?i)too many|rate limit|too fast`)},
}

// dnsblErrorText explains a rejection that occurs when a DNSBL responds with an error code. The MTA mistakes the code
// for a listing and rejects every client.
const dnsblErrorText = "a DNS list refuses to answer the mail server, which then refuses everybody; the sender is not to blame. The list must be asked through a " +
	"resolver of your own"

// mailboxFullReply matches over-quota replies. The log parser has no event kind for them, because a full mailbox is no
// evidence against the client.
var mailboxFullReply = regexp.MustCompile(`(?i)[45]\.2\.2\b|quota|mailbox (?:is )?full`)

// describeRejection explains in plain words why an MTA rejected a message.
func describeRejection(kind maillog.Kind, reply string) string {
	if (kind == maillog.DNSBLReject || kind == maillog.None || kind == maillog.Other) && dnsblReplyPattern.MatchString(reply) && maillog.IsDNSBLError([]byte(reply)) {
		return dnsblErrorText
	}
	if w := kindDescriptions[kind]; w != "" {
		return w
	}
	if mailboxFullReply.MatchString(reply) {
		return "the mailbox is full"
	}
	for _, r := range replyKinds {
		if r.words.MatchString(reply) {
			return kindDescriptions[r.kind]
		}
	}
	if reply == "" {
		return "it does not say why"
	}
	return quoted(reply)
}

// IsUnknownRecipient reports whether an MTA rejected a recipient because the mailbox does not exist.
func IsUnknownRecipient(kind maillog.Kind, reply string) bool {
	return describeRejection(kind, reply) == kindDescriptions[maillog.UnknownRecipient]
}

func describeLogEvent(f *logsearch.Match) string {
	if f.Node != "" && kindDescriptions[f.Kind] == "" {
		return "the log of " + f.Node + " has the reason"
	}
	return describeRejection(f.Kind, Reply(f.Line))
}

// concludeFromFindings sets the diagnosis's result code and summary sentence, based on the sending hosts and log events
// that were found.
func (c *inquiry) concludeFromFindings() {
	blocked := c.blockedSenders()
	if len(blocked) > 0 {
		c.answer.Result, c.answer.Words, c.answer.Passes = control.ResultBlocked, c.blockedText(blocked), c.PassReason
		return
	}
	for _, s := range c.answer.Senders {
		if s.Blocked {
			c.addNote(fmt.Sprintf("%s used this name here and is blocked. The SPF record of the name does not allow it, so this was probably a forger.", control.ShortPrefix(s.Prefix)))
		}
	}
	c.answer.Result = control.ResultFree
	c.answer.Words = c.notBlockedText()
	passed, rejected := c.answer.Passed, c.answer.Refused
	if sender, waits := c.delayedSender(); waits != "" {
		c.answer.Result = control.ResultRefused
		c.answer.Words += fmt.Sprintf(", but %s %s. Its mail arrives later by itself; this lets it in at once: mxshieldctl allow add %s --for 1d", sender, waits, sender)
		return
	}
	if sender, at := c.lastUnblock(rejected); !at.IsZero() {
		// Compare whole seconds, which is the resolution of both timestamps. If the rejection and the unblock fall in
		// the same second, assume that the unblock came later.
		if rejected != nil && !rejected.Time.Truncate(time.Second).After(at) {
			rejected = nil // a rejection before the unblock is irrelevant to new mail
		}
		if rejected == nil && (passed == nil || passed.Time.Before(at)) {
			c.answer.LetIn = at.UTC()
			c.answer.Words = c.unblockedText(sender, at)
			return
		}
	}
	switch {
	case rejected != nil && (passed == nil || !rejected.Time.Before(passed.Time)):
		c.answer.Result = control.ResultRefused
		c.answer.Words += fmt.Sprintf(", but your mail server refused %s at %s: %s.", c.loggedMailPhrase, control.FormatClock(rejected.Time, c.now), rejected.Words)
	case passed != nil:
		c.answer.Words += fmt.Sprintf("; %s was accepted at %s.", c.loggedMailPhrase, control.FormatClock(passed.Time, c.now))
	// No sender is known. The DNS may have failed, so a blocked sender cannot be ruled out.
	case c.senderCount() == 0:
		c.answer.Result = control.ResultUnclear
		c.answer.Words = c.noSenderText()
	case c.answer.Logs != nil && !c.answer.Logs.Since.IsZero():
		c.answer.Words += fmt.Sprintf("; the logs have no mail from it since %s.", control.FormatClock(c.answer.Logs.Since, c.now))
	default:
		c.answer.Words += "."
	}
	switch {
	case !c.sendersIncomplete || passed != nil || rejected != nil:
	case len(c.answer.Senders) == 0:
		c.answer.Result = control.ResultUnclear
		c.answer.Words = "The DNS does not tell who sends for " + c.subject() + ". Ask again, or with the address of its mail server."
	default:
		c.answer.Words += " The DNS does not tell all its senders: if the mail does not arrive, ask with the address of its mail server."
	}
}

// lastUnblock returns the most recently unblocked sender and the time of the unblock. If the log has a rejection, only
// the rejected sender is considered.
func (c *inquiry) lastUnblock(rejected *control.LogMatch) (sender string, at time.Time) {
	for _, s := range c.answer.Senders {
		if rejected != nil && rejected.Source.IsValid() && !s.Prefix.Contains(rejected.Source) {
			continue
		}
		d := c.Blocklist.Decide(s.Prefix)
		if t := control.RecentUnblockTime(&d, c.now); t.After(at) {
			sender, at = control.ShortPrefix(s.Prefix), t
		}
	}
	return sender, at
}

func (c *inquiry) unblockedText(sender string, at time.Time) string {
	when := control.FormatClock(at, c.now)
	if sender == c.answer.About || c.senderCount() == 1 {
		return fmt.Sprintf("%s any more: it was let in at %s. %s", c.notBlockedText(), when, control.NextTry)
	}
	return fmt.Sprintf("%s any more: %s was let in at %s. %s", c.notBlockedText(), sender, when, control.NextTry)
}

// delayedSender returns a sender whose connections are being delayed by flood protection, and the reason.
func (c *inquiry) delayedSender() (sender, reason string) {
	for _, s := range c.answer.Senders {
		if c.DelayReason == nil || !s.Prefix.IsSingleIP() || s.Blocked {
			continue
		}
		if reason = c.DelayReason(s.Prefix.Addr()); reason != "" {
			return control.ShortPrefix(s.Prefix), reason
		}
	}
	return "", ""
}

// noSenderText returns the summary sentence for a helpdesk query in which no sending host could be identified.
func (c *inquiry) noSenderText() string {
	if c.answer.About == "" {
		return "The text does not name the sender. Ask with the sender's mail address."
	}
	if c.strictSPF {
		return "The SPF record of " + c.answer.About + " lets nobody send mail, so who does is probably a forger."
	}
	words := "Nobody knows who sends for " + c.answer.About
	if c.answer.Logs != nil && !c.answer.Logs.Since.IsZero() {
		words += ", and the logs have no mail from it since " + control.FormatClock(c.answer.Logs.Since, c.now)
	}
	return words + ". Ask with the address of the mail server that sends."
}

// notBlockedText returns the start of the summary sentence for the case that no sender is blocked.
func (c *inquiry) notBlockedText() string {
	switch n := c.senderCount(); {
	case c.answer.About == "" && n > 0:
		return "None of the addresses in this text is blocked"
	case len(c.answer.Senders) == 1 && control.ShortPrefix(c.answer.Senders[0].Prefix) == c.answer.About:
		return c.answer.About + " is not blocked"
	case n == 0:
		return "No sender of " + c.subject() + " is known or blocked"
	case n == 1:
		return "The only known sender of " + c.subject() + " is not blocked"
	default:
		return fmt.Sprintf("None of the %d known senders of %s is blocked", n, c.subject())
	}
}

func (c *inquiry) subject() string {
	if c.answer.About == "" {
		return "this text"
	}
	return c.answer.About
}

// senderCount returns the number of senders of the domain, excluding hosts that forged the domain according to its SPF
// record.
func (c *inquiry) senderCount() (n int) {
	for _, s := range c.answer.Senders {
		if !(s.Claimed() && c.strictSPF) {
			n++
		}
	}
	return n + c.answer.More
}

// blockedText describes which senders are blocked, why, until when, and how to unblock them.
func (c *inquiry) blockedText(blocked []control.AskSender) string {
	first := &blocked[0]
	sender := control.ShortPrefix(first.Prefix)
	is := " is BLOCKED"
	if c.PassReason != "" {
		is = " would be BLOCKED"
	} else if c.isPartlyBlocked(blocked) {
		is = " is partly BLOCKED"
	}
	var b strings.Builder
	switch {
	case sender == c.answer.About:
		b.WriteString(sender + is)
	case c.answer.About == "": // the helpdesk query was a text with several addresses
		b.WriteString(sender + ", which the text names," + is)
	case isNetwork(c.answer.About):
		b.WriteString(c.answer.About + " as a whole is not blocked, but " + sender)
		if n := len(blocked) - 1 + c.answer.More; n > 0 {
			fmt.Fprintf(&b, " and %d more", n)
			is = strings.Replace(is, " is ", " are ", 1)
		}
		b.WriteString(" in it" + is)
	case c.senderCount() == 1:
		b.WriteString(c.subject() + is + ": its only known sender, " + sender)
	default:
		fmt.Fprintf(&b, "%s%s: %d of its %d known senders, %s", c.subject(), is, len(blocked), c.senderCount(), sender)
		if n := len(blocked) - 1; n > 0 {
			fmt.Fprintf(&b, " and %d more", n)
		}
	}
	if first.Why != nil && first.Why.Decision.By != nil {
		if words := first.Why.BlockReason(); words != "" {
			b.WriteString(", because " + words)
		}
		if until := first.Why.Decision.Until; until.IsZero() {
			b.WriteString(", without end")
		} else {
			b.WriteString(", until " + control.FormatClock(until, c.now))
		}
	}
	if c.PassReason != "" {
		return b.String() + "; " + c.PassReason + "."
	}
	return b.String() + "; this lets it in: " + first.Undo
}

// isPartlyBlocked reports whether only some of the domain's sending hosts are blocked, and its mail was still accepted
// after the block began.
func (c *inquiry) isPartlyBlocked(blocked []control.AskSender) bool {
	w := blocked[0].Why
	return c.answer.Passed != nil && len(blocked) < c.senderCount() && w != nil && w.Decision.By != nil && c.answer.Passed.Time.After(w.Decision.By.Since)
}

// isNetwork reports whether the subject of a helpdesk query is a CIDR prefix.
func isNetwork(about string) bool {
	_, err := netip.ParsePrefix(about)
	return err == nil
}

// responderReplyPattern matches the SMTP reply that the agent sends to blocked senders if tell_blocked is set.
var responderReplyPattern = regexp.MustCompile(`\brefuses mail from .{7,100} since [\d-]+ [\d:]+ UTC because `)

// concludeRejection sets the result and the summary for a pasted rejection by one of this site's servers.
func (c *inquiry) concludeRejection(r Rejection) {
	c.concludeFromFindings()
	known := len(c.answer.Senders) > 0
	switch {
	case c.answer.Result == control.ResultBlocked:
		// The MTA itself rejected this message, so unblocking the sender is not enough.
		if !r.NoResponse && !responderReplyPattern.MatchString(r.Reply) {
			c.answer.Words = "Your mail server refused this mail: " + describeRejection(r.Kind, r.Reply) + ". Besides, " + c.answer.Words
		}
	case responderReplyPattern.MatchString(r.Reply):
		c.answer.Words = "The sender was blocked then, and was told so. Now: " + c.answer.Words + c.resendHint()
	case r.NoResponse && c.answer.Result == control.ResultUnclear:
		c.answer.Words = "Your mail server did not answer, and this is what blocked senders see. " + c.answer.Words
	case r.NoResponse:
		then := "Your mail server did not answer then. Now: "
		if sender, at := c.lastBlockedSender(); sender != "" {
			then = fmt.Sprintf("Your mail server did not answer then: %s was blocked at %s. Now: ", sender, control.FormatClock(at, c.now))
		}
		c.answer.Words = then + c.answer.Words + c.resendHint()
	default:
		c.answer.Result = control.ResultRefused
		c.answer.Words = "Your mail server refused it: " + describeRejection(r.Kind, r.Reply) + "."
		if known {
			c.answer.Words += " mxshield blocks none of its senders."
		}
	}
}

// resendHint returns the advice to resend a bounced message, if its sender is no longer blocked.
func (c *inquiry) resendHint() string {
	if c.answer.Result != control.ResultFree {
		return ""
	}
	return " A message that came back must be sent again."
}

// maxBounceDelay is slightly more than the longest retry period of an MTA that follows RFC 5321, section 4.5.4.1.
const maxBounceDelay = 7 * 24 * time.Hour

// lastBlockedSender returns the sender that was blocked last, if the block is recent enough to have caused a bounce.
func (c *inquiry) lastBlockedSender() (sender string, at time.Time) {
	for _, s := range c.answer.Senders[:min(len(c.answer.Senders), maxExplainedSenders)] {
		w := s.Why
		if w == nil {
			found, err := c.Blocklist.Why(s.Prefix)
			if err != nil {
				continue // the diagnosis is still useful without this sender's block history
			}
			w = &found
		}
		for _, h := range w.History {
			if h.Action == "block" && h.Time.After(at) && c.now.Sub(h.Time) < maxBounceDelay {
				sender, at = control.ShortPrefix(h.Prefix), h.Time
			}
		}
	}
	return sender, at
}

func externalRejectionText(by string, r Rejection) string {
	if by == "" {
		by = "somebody else"
	}
	if r.NoResponse {
		return by + " did not answer. That is none of your servers."
	}
	if r.Reply == "" {
		return "This was refused by " + by + ", not by you."
	}
	return "This was refused by " + by + ", not by you: " + quoted(r.Reply)
}

func quoted(s string) string { return `"` + strings.ReplaceAll(control.Printable(s), `"`, `'`) + `"` }
