package diagnose

import (
	"cmp"
	"fmt"
	"net/netip"
	"regexp"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/lib/dnsblkey"
	"github.com/mxshield/mxshield/agent/internal/logs/logsearch"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file composes the sentences that the helpdesk reads to the customer. Untrusted text is always quoted.

// describeKind returns the outcome of a message with an event of kind k, or "" if the kind does not determine it.
func describeKind(k maillog.Kind) string {
	if k == maillog.Delivered || k == maillog.Recipient {
		return "accepted"
	}
	return k.Info().Rejection
}

var dnsblReplyPattern = regexp.MustCompile(`(?i)blocked using|black ?list|block ?list|listed (?:at|by|in|on) |` +
	`\b(?:rbl|dnsbl)\b|spamhaus|blocked by [\w-]+\.[\w.-]*[a-z]{2}\b`)

// replyKinds maps common phrases in SMTP replies to event kinds. The first match wins.
var replyKinds = []struct {
	kind  maillog.Kind
	words *regexp.Regexp
}{
	{maillog.Greylisted, regexp.MustCompile(`(?i)gr[ea]y.?list`)},
	{maillog.UnknownRecipient, regexp.MustCompile(`(?i)[45]\.1\.1\b|(?:user|recipient|mailbox|address)(?: is)? (?:unknown|not found)|` +
		`unknown (?:user|recipient|mailbox)|no such (?:user|recipient|mailbox)|RecipNotFound`)},
	{maillog.DNSBLReject, dnsblReplyPattern},
	{maillog.RelayDenied, regexp.MustCompile(`(?i)relay`)},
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

func describeLogEvent(m *logsearch.Match) string {
	if m.DNSBLFailed { // f.Line may end before the list's explanation
		return dnsblErrorText
	}
	if m.Node != "" && describeKind(m.Kind) == "" {
		return "see the log on " + m.Node + " for the reason"
	}
	return describeRejection(m.Kind, FindReply(m.Line))
}

// concludeFromFindings sets the diagnosis's result code and summary sentence, based on the sending hosts and log events
// that were found.
func (c *inquiry) concludeFromFindings() {
	blocked := c.blockedSenders()
	if len(blocked) > 0 {
		c.conclude(control.ResultBlocked, c.blockedText(blocked))
		c.answer.Passes = c.passReason(&blocked[0])
		c.adviseUnblock(c.sendersToUnblock(blocked))
		return
	}

	for _, s := range c.answer.Senders {
		if s.Blocked {
			c.addNote("%s sent mail using this domain and is blocked. "+
				"It is not in the domain's SPF record, so that mail was probably forged.",
				control.ShortPrefix(s.Prefix))
		}
	}

	c.conclude(control.ResultFree, c.notBlockedText())

	if sender, waits := c.delayedSender(); waits != "" {
		c.answer.Result = control.ResultRefused
		c.answer.Words += fmt.Sprintf(", but %s %s. Its mail will arrive after a delay.", sender, waits)
		c.remedy = "To admit it immediately, run: mxshieldctl allow add " + sender + " --for 1d"
		return
	}

	passed := c.answer.Passed
	rejected := c.answer.Refused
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

	for _, s := range c.answer.Senders {
		if s.Why != nil {
			c.noteLift(s.Prefix)
		}
	}
	c.concludeFromLogs(passed, rejected)
}

// concludeFromLogs completes the summary about a sender that is not blocked with its most recent accepted and rejected
// mail, each of which may be nil.
func (c *inquiry) concludeFromLogs(passed, rejected *control.LogMatch) {
	switch {
	case rejected != nil && (passed == nil || !rejected.Time.Before(passed.Time)):
		c.answer.Result = control.ResultRefused
		c.answer.Words += fmt.Sprintf(", but your mail server %s %s at %s: %s.",
			c.loggedRejectionVerb, c.loggedMailPhrase, control.FormatClock(rejected.Time, c.now), rejected.Words)
	case passed != nil:
		at := control.FormatClock(passed.Time, c.now)
		c.answer.Words += fmt.Sprintf("; %s was accepted at %s.", c.loggedMailPhrase, at)
	// No sender is known. The DNS may have failed, so a blocked sender cannot be ruled out.
	case c.senderCount() == 0:
		c.conclude(control.ResultUnclear, c.noSenderText())
	case c.answer.Logs != nil && !c.answer.Logs.Since.IsZero():
		c.answer.Words += "; the logs show no mail from it since " + control.FormatClock(c.answer.Logs.Since, c.now) + "."
	default:
		c.answer.Words += "."
	}

	switch {
	case !c.dnsSenders.Incomplete || passed != nil || rejected != nil:
	case len(c.answer.Senders) == 0:
		c.conclude(control.ResultUnclear, "The mail servers for "+c.subject()+" could not be determined from DNS. "+
			"Try again, or look up the IP address of the sending server.")
	default:
		c.answer.Words += " DNS does not list all of its mail servers, " +
			"so if mail is still missing, look up the IP address of the sending server."
	}
}

// lastUnblock returns the most recently unblocked sender and the time of the unblock. If the log has a rejection, only
// the rejected sender is considered.
func (c *inquiry) lastUnblock(rejected *control.LogMatch) (sender netip.Prefix, at time.Time) {
	for _, s := range c.answer.Senders {
		if rejected != nil && rejected.Source.IsValid() && !s.Prefix.Contains(rejected.Source) {
			continue
		}
		d := c.Blocklist.Decide(s.Prefix)
		if t := control.RecentUnblockTime(&d, c.now); t.After(at) {
			sender = s.Prefix
			at = t
		}
	}
	return sender, at
}

// unblockedText returns the summary for a sender that was recently unblocked or allowlisted.
func (c *inquiry) unblockedText(sender netip.Prefix, at time.Time) string {
	if lift := c.liftOf(sender); lift != nil {
		return fmt.Sprintf("%s. %s %s", c.notBlockedText(), c.liftText(sender, lift), control.RetryNotice)
	}

	subject := control.ShortPrefix(sender)
	action := "unblocked"
	if subject == c.answer.About {
		subject = "it"
	}
	if c.Blocklist.Decide(sender).Rule == block.RuleManualAllow {
		action = "allowlisted"
	}
	return fmt.Sprintf("%s: %s was %s at %s. %s",
		c.notBlockedText(), subject, action, control.FormatClock(at, c.now), control.RetryNotice)
}

// liftOf returns the lift that has ended the block of a client, or nil.
func (c *inquiry) liftOf(client netip.Prefix) *block.Entry {
	if e := c.Blocklist.Decide(client).Clear; e != nil && e.IsDelisting() {
		return e
	}
	return nil
}

func (c *inquiry) liftText(client netip.Prefix, lift *block.Entry) string {
	return fmt.Sprintf("The block of %s was lifted %s.", control.ShortPrefix(client), control.DescribeLift(lift, c.now))
}

// noteLift adds a note if a lift has ended the block of a client.
func (c *inquiry) noteLift(client netip.Prefix) {
	if lift := c.liftOf(client); lift != nil {
		c.addNote("%s", c.liftText(client, lift))
	}
}

// delayedSender returns a sender whose connections are being delayed by flood protection, and the reason.
func (c *inquiry) delayedSender() (sender, reason string) {
	for _, s := range c.answer.Senders {
		if c.DelayReason == nil || !s.Prefix.IsSingleIP() || s.Blocked {
			continue
		}
		reason = c.DelayReason(s.Prefix.Addr())
		if reason != "" {
			return control.ShortPrefix(s.Prefix), reason
		}
	}
	return "", ""
}

// noSenderText returns the summary sentence for a helpdesk query in which no sending host could be identified.
func (c *inquiry) noSenderText() string {
	if c.answer.About == "" {
		return "The text does not identify the sender. Try the sender's email address."
	}
	if c.dnsSenders.StrictSPF {
		return "The SPF record of " + c.answer.About + " authorizes no mail servers, " +
			"so any mail from it is probably forged."
	}

	words := "No mail servers were found for " + c.answer.About
	if c.answer.Logs != nil && !c.answer.Logs.Since.IsZero() {
		words += ", and the logs show no mail from it since " + control.FormatClock(c.answer.Logs.Since, c.now)
	}
	return words + ". Look up the IP address of the sending server."
}

// notBlockedText returns the start of the summary sentence for the case that no sender is blocked.
func (c *inquiry) notBlockedText() string {
	switch n := c.senderCount(); {
	case c.answer.About == "" && n > 0:
		return "None of the IP addresses in this text is blocked"
	case len(c.answer.Senders) == 1 && control.ShortPrefix(c.answer.Senders[0].Prefix) == c.answer.About:
		return c.answer.About + " is not blocked"
	case n == 0:
		return "No blocked mail server was found for " + c.subject()
	default:
		return fmt.Sprintf("Mail from %s is not blocked (%s checked)", c.subject(), hint.Count(n, "server", "servers"))
	}
}

func (c *inquiry) subject() string { return cmp.Or(c.answer.About, "this text") }

// senderCount returns the number of senders of the domain, except for forgers.
func (c *inquiry) senderCount() (n int) {
	for _, s := range c.answer.Senders {
		if !c.isForger(&s) {
			n++
		}
	}
	return n + c.answer.More
}

// blockedText describes which senders are blocked, why, and until when.
func (c *inquiry) blockedText(blocked []control.AskSender) string {
	first := &blocked[0]
	sender := control.ShortPrefix(first.Prefix)
	is := " is BLOCKED"
	if c.passReason(first) != "" {
		is = " would be BLOCKED"
	} else if c.isPartlyBlocked(blocked) {
		is = " is partly BLOCKED"
	}
	because := ""
	if first.Why != nil && first.Why.BlockReason() != "" {
		because = " because " + first.Why.BlockReason()
	}

	var text string
	switch {
	case sender == c.answer.About:
		text = sender + is + because
	case c.answer.About == "": // the helpdesk query was a text with several addresses
		text = sender + ", which appears in the text," + is + because
	case isNetwork(c.answer.About):
		contents := hint.Count(len(blocked)+c.answer.More, "block", "blocks")
		text = fmt.Sprintf("%s is not blocked as a whole, but it contains %s: %s%s%s",
			c.answer.About, contents, sender, is, because)
	default:
		count := describeServerCount(len(blocked), c.senderCount())
		text = fmt.Sprintf("Mail from %s%s: its server %s%s is on the blocklist%s",
			c.answer.About, is, sender, count, because)
	}

	if first.Claimed() {
		text += ". That host used the domain, but the DNS does not list it, " +
			"so confirm with the sender that it is theirs"
	}
	return text + c.expiryText(first)
}

// passReason returns why no node drops the packets of a blocked sender, or "" if one does.
func (c *inquiry) passReason(s *control.AskSender) string {
	if s.Why != nil && len(s.Why.EnforcedBy) > 0 {
		return ""
	}
	return c.PassReason
}

// expiryText returns the end of the summary about a blocked sender: until when and where the block applies.
func (c *inquiry) expiryText(s *control.AskSender) (text string) {
	if why := s.Why; why != nil && why.Decision.By != nil {
		text = ". The block does not expire"
		if !why.Decision.Until.IsZero() {
			text = ". The block expires at " + control.FormatClock(why.Decision.Until, c.now)
		}
		if len(why.EnforcedBy) > 0 {
			text += ", and is enforced only on " + control.SummarizeNames(why.EnforcedBy)
		}
		if why.Unshared {
			text += ", and applies only to this node (cluster.share_blocks: false)"
		}
	}

	if pass := c.passReason(s); pass != "" {
		return text + "; " + pass + "."
	}
	return text + "."
}

// adviseUnblock ends the answer with the command that unblocks the senders, unless blocks are not enforced.
func (c *inquiry) adviseUnblock(senders []control.AskSender) {
	if c.answer.Passes != "" {
		return
	}

	c.remedy = "To unblock it, run: mxshieldctl unblock"
	for _, s := range senders {
		c.remedy += " " + control.ShortPrefix(s.Prefix)
	}
}

// describeServerCount returns a note such as " (1 of 2)" to follow the first blocked server of a domain, or "" if the
// domain has only that server.
func describeServerCount(blocked, total int) string {
	switch {
	case total == 1:
		return ""
	case blocked == 1:
		return fmt.Sprintf(" (1 of %d)", total)
	}
	return fmt.Sprintf(" (1 of %d, with %d more blocked)", total, blocked-1)
}

// isPartlyBlocked reports whether only some of the domain's sending hosts are blocked, and its mail was still accepted
// after the block began.
func (c *inquiry) isPartlyBlocked(blocked []control.AskSender) bool {
	why := blocked[0].Why
	if why == nil || why.Decision.By == nil || c.answer.Passed == nil {
		return false
	}
	return len(blocked) < c.senderCount() && c.answer.Passed.Time.After(why.Decision.By.Since)
}

// isNetwork reports whether the subject of a helpdesk query is a CIDR prefix.
func isNetwork(about string) bool {
	_, err := netip.ParsePrefix(about)
	return err == nil
}

// responderReplyPattern matches the SMTP reply that the agent sends to blocked senders if tell_blocked is set.
// Releases up to 0.3 wrote "refuses".
var responderReplyPattern = regexp.MustCompile(`\b(?:has blocked|refuses) mail from .{7,100} since ` +
	`[\d-]+ [\d:]+ UTC because `)

// concludeRejection sets the result and the summary for a pasted rejection by one of this site's servers.
func (c *inquiry) concludeRejection(r Rejection) {
	c.concludeFromFindings()

	switch {
	case c.answer.Result == control.ResultBlocked:
		// The MTA itself rejected this message, so unblocking the sender is not enough.
		if !r.NoResponse && !responderReplyPattern.MatchString(r.Reply) {
			c.answer.Words = ownRejectionText(r) + " " + c.answer.Words
		}
	case responderReplyPattern.MatchString(r.Reply):
		c.answer.Words = "The sender was blocked at the time and received mxshield's reject message. " +
			"Current status: " + c.answer.Words + c.resendHint()
	case r.NoResponse && c.answer.Result == control.ResultUnclear:
		c.answer.Words = "Your mail server did not respond, which is what a blocked sender would see. " + c.answer.Words
	case r.NoResponse:
		then := "Your mail server did not respond at the time. Current status: "
		if sender, at := c.lastBlockedSender(); sender != "" {
			then = fmt.Sprintf("Your mail server did not respond at the time: %s was blocked at %s. Current status: ",
				sender, control.FormatClock(at, c.now))
		}
		c.answer.Words = then + c.answer.Words + c.resendHint()
	default:
		c.conclude(control.ResultRefused, ownRejectionText(r))
		c.remedy = ""
		if len(c.answer.Senders) > 0 {
			c.answer.Words += " None of the sender's mail servers is blocked by mxshield."
		}
	}
}

// ownRejectionText returns a sentence that explains why one of this site's servers did not accept a message.
func ownRejectionText(r Rejection) string {
	if r.DNSBLFailed {
		return "Your mail server rejected this message: " + dnsblErrorText + "."
	}
	return fmt.Sprintf("Your mail server %s this message: %s.",
		rejectionVerb(r.Kind, r.Reply), describeRejection(r.Kind, r.Reply))
}

// rejectionVerb returns "deferred" for a temporary failure, and otherwise "rejected".
func rejectionVerb(kind maillog.Kind, reply string) string {
	if kind == maillog.Greylisted || strings.HasPrefix(reply, "4") {
		return "deferred"
	}
	return "rejected"
}

// resendHint returns the advice to resend a bounced message, if its sender is no longer blocked.
func (c *inquiry) resendHint() string {
	if c.answer.Result != control.ResultFree {
		return ""
	}
	return " Any message that bounced must be sent again."
}

// maxBounceDelay is slightly more than the longest retry period of an MTA that follows RFC 5321, section 4.5.4.1.
const maxBounceDelay = 7 * 24 * time.Hour

// lastBlockedSender returns the sender that was blocked last, if the block is recent enough to have caused a bounce.
func (c *inquiry) lastBlockedSender() (sender string, at time.Time) {
	for _, s := range c.answer.Senders[:min(len(c.answer.Senders), maxExplainedSenders)] {
		why := s.Why
		if why == nil {
			found, err := c.Blocklist.Why(s.Prefix)
			if err != nil {
				continue // the diagnosis is still useful without this sender's block history
			}
			why = &found
		}

		for _, entry := range why.History {
			if entry.Action == "block" && entry.Time.After(at) && c.now.Sub(entry.Time) < maxBounceDelay {
				sender = control.ShortPrefix(entry.Prefix)
				at = entry.Time
			}
		}
	}
	return sender, at
}

func externalRejectionText(by string, r Rejection) string {
	by = cmp.Or(by, "another server")
	if r.NoResponse {
		return "There was no response from " + by + ". That is not one of your servers."
	}
	if r.Reply == "" {
		return "This message was rejected by " + by + ", not by your mail server."
	}
	return "This message was rejected by " + by + ", not by your mail server: " + quoted(r.Reply)
}

func quoted(s string) string {
	return `"` + strings.ReplaceAll(control.Printable(dnsblkey.Mask(s)), `"`, `'`) + `"`
}
