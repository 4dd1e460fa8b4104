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
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file composes the summary, which the helpdesk reads to the customer. For example:
//
//	Mail from example.org is BLOCKED: its server 192.0.2.7 (1 of 2) is on the blocklist because ...
//	Mail from example.org is not blocked (2 servers checked); its most recent message was accepted at 09:14.
//	192.0.2.7 is not blocked, but your mail server rejected its most recent message at 09:14: ...
//
// The functions run after the senders were checked and the logs were searched, and read those findings from c.answer.
// Its field About is the subject of the query, or "" for a text that names no single sender. Untrusted text is always
// quoted.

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

	// Any sender that is still blocked is a forger.
	for _, s := range c.answer.Senders {
		if s.Blocked {
			c.addNote("%s sent mail using this domain and is blocked. "+
				"It is not in the domain's SPF record, so that mail was probably forged.",
				control.ShortPrefix(s.Prefix))
		}
	}

	c.conclude(control.ResultFree, c.notBlockedText())

	// The summary so far has no final period. Each of the following cases completes or replaces it.
	if sender, delay := c.delayedSender(); delay != "" {
		c.answer.Result = control.ResultRefused
		c.answer.Words += fmt.Sprintf(", but %s %s. Its mail will arrive after a delay.", sender, delay)
		c.remedy = "To admit it immediately, run: mxshieldctl allow add " + sender + " --for 1d"
		return
	}

	accepted := c.answer.Passed
	rejected := c.answer.Refused
	// A recent unblock is the answer, unless the logs show mail since then.
	if sender, unblockedAt := c.lastUnblock(rejected); !unblockedAt.IsZero() {
		// Compare whole seconds, which is the resolution of both timestamps. If the rejection and the unblock fall in
		// the same second, assume that the unblock came later.
		if rejected != nil && !rejected.Time.Truncate(time.Second).After(unblockedAt) {
			rejected = nil // a rejection before the unblock is irrelevant to new mail
		}
		if rejected == nil && (accepted == nil || accepted.Time.Before(unblockedAt)) {
			c.answer.LetIn = unblockedAt.UTC()
			c.answer.Words = c.unblockedText(sender, unblockedAt)
			return
		}
	}

	for _, s := range c.answer.Senders {
		if s.Why != nil {
			c.noteLift(s.Prefix)
		}
	}
	c.concludeFromLogs(accepted, rejected)
}

// concludeFromLogs completes the summary about a sender that is not blocked with its most recent accepted and rejected
// mail, each of which may be nil.
func (c *inquiry) concludeFromLogs(accepted, rejected *control.LogMatch) {
	switch {
	case rejected != nil && (accepted == nil || !rejected.Time.Before(accepted.Time)):
		c.answer.Result = control.ResultRefused
		c.answer.Words += fmt.Sprintf(", but your mail server %s %s at %s: %s.",
			c.loggedRejectionVerb, c.loggedMailPhrase, control.FormatClock(rejected.Time, c.now), rejected.Words)
	case accepted != nil:
		at := control.FormatClock(accepted.Time, c.now)
		c.answer.Words += fmt.Sprintf("; %s was accepted at %s.", c.loggedMailPhrase, at)
	// No sender is known. The DNS may have failed, so a blocked sender cannot be ruled out.
	case c.senderCount() == 0:
		c.conclude(control.ResultUnclear, c.noSenderText())
	case c.answer.Logs != nil && !c.answer.Logs.Since.IsZero():
		since := control.FormatClock(c.answer.Logs.Since, c.now)
		c.answer.Words += "; the logs show no mail from it since " + since + "."
	default:
		c.answer.Words += "."
	}

	// If neither the DNS nor the logs show all servers of the domain, a blocked one may have been missed.
	switch {
	case !c.dnsSenders.Incomplete || accepted != nil || rejected != nil:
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
		decision := c.Blocklist.Decide(s.Prefix)
		if unblockedAt := control.RecentUnblockTime(&decision, c.now); unblockedAt.After(at) {
			sender = s.Prefix
			at = unblockedAt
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

// liftOf returns the lift that has ended the block of a client, or nil. A lift is an unblock that the blocked sender
// itself has triggered, as opposed to an operator.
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
	state := "is BLOCKED"
	if c.passReason(first) != "" {
		state = "would be BLOCKED"
	} else if c.isPartlyBlocked(blocked) {
		state = "is partly BLOCKED"
	}
	because := ""
	if first.Why != nil && first.Why.BlockReason() != "" {
		because = " because " + first.Why.BlockReason()
	}

	var text string
	switch {
	case sender == c.answer.About:
		text = fmt.Sprintf("%s %s%s", sender, state, because)
	case c.answer.About == "": // the helpdesk query was a text with several addresses
		text = fmt.Sprintf("%s, which appears in the text, %s%s", sender, state, because)
	case isNetwork(c.answer.About):
		contents := hint.Count(len(blocked)+c.answer.More, "block", "blocks")
		text = fmt.Sprintf("%s is not blocked as a whole, but it contains %s: %s %s%s",
			c.answer.About, contents, sender, state, because)
	default:
		count := describeServerCount(len(blocked), c.senderCount())
		text = fmt.Sprintf("Mail from %s %s: its server %s%s is on the blocklist%s",
			c.answer.About, state, sender, count, because)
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
		pastStatus := "Your mail server did not respond at the time. Current status: "
		if sender, at := c.lastBlockedSender(); sender != "" {
			pastStatus = fmt.Sprintf("Your mail server did not respond at the time: %s was blocked at %s. Current status: ",
				sender, control.FormatClock(at, c.now))
		}
		c.answer.Words = pastStatus + c.answer.Words + c.resendHint()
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

// externalRejectionText returns the summary for mail that another site's server did not accept.
func externalRejectionText(server string, r Rejection) string {
	server = cmp.Or(server, "another server")
	if r.NoResponse {
		return "There was no response from " + server + ". That is not one of your servers."
	}
	if r.Reply == "" {
		return "This message was rejected by " + server + ", not by your mail server."
	}
	return "This message was rejected by " + server + ", not by your mail server: " + quoted(r.Reply)
}

// quoted puts untrusted text in double quotes, without control characters and access keys of DNSBLs.
func quoted(s string) string {
	return `"` + strings.ReplaceAll(control.Printable(dnsblkey.Mask(s)), `"`, `'`) + `"`
}
