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

// This file writes the sentences that people read out. What others wrote stands in quotes.

var kinds = map[maillog.Kind]string{
	maillog.Delivered: "accepted", maillog.Recipient: "accepted",
	maillog.UnknownRecipient: "user unknown", maillog.Trap: "user unknown", maillog.DNSBLReject: "a DNS list names the sender's host",
	maillog.RelayDenied: "this server takes no mail for that recipient", maillog.NoRDNS: "the sender's host has no valid name in the DNS",
	maillog.HeloReject: "the sender's host gave a name that is not accepted", maillog.SenderReject: "the sender's address is not accepted",
	maillog.RateLimit: "too many connections or messages", maillog.Greylisted: "unknown senders must try again after some minutes (greylisting)",
	maillog.SpamReject: "it looks like spam", maillog.TooManyErrors: "too many errors in one connection",
}

var namesSender = regexp.MustCompile(`(?i)blocked using|black ?list|block ?list|listed (?:at|by|in|on) `)

// replies are words of mail servers all over the world, and what they mean. The first one that a reply has counts.
var replies = []struct {
	kind  maillog.Kind
	words *regexp.Regexp
}{
	{maillog.Greylisted, regexp.MustCompile(`(?i)gr[ea]y.?list`)},
	{maillog.UnknownRecipient, regexp.MustCompile(`(?i)[45]\.1\.1\b|(?:user|recipient|mailbox|address)(?: is)? (?:unknown|not found)|unknown (?:user|recipient|mailbox)|no such (?:user|recipient|mailbox)|RecipNotFound`)},
	{maillog.DNSBLReject, namesSender},
	{maillog.RelayDenied, regexp.MustCompile(`(?i)relay`)},
	{maillog.NoRDNS, regexp.MustCompile(`(?i)find your (?:reverse )?hostname|reverse (?:dns|lookup)|\bptr\b`)},
	{maillog.SenderReject, regexp.MustCompile(`(?i)sender address rejected|\bSPF\b|\bDMARC\b`)},
	{maillog.SpamReject, regexp.MustCompile(`(?i)\bspam\b|virus|malware`)},
	{maillog.RateLimit, regexp.MustCompile(`(?i)too many|rate limit|too fast`)},
}

// listError is what a mail server's reply means if a DNS list answers it with an error: it takes that for a listing, and refuses everybody.
const listError = "a DNS list refuses to answer the mail server, which then refuses everybody; the sender is not to blame. The list must be asked through a " +
	"resolver of your own"

// mailboxFull is no event of the log's parser, because nobody is to blame.
var mailboxFull = regexp.MustCompile(`(?i)[45]\.2\.2\b|quota|mailbox (?:is )?full`)

// meaning says in plain words why a mail server refused.
func meaning(kind maillog.Kind, reply string) string {
	if (kind == maillog.DNSBLReject || kind == maillog.None || kind == maillog.Other) && namesSender.MatchString(reply) && maillog.ListError([]byte(reply)) {
		return listError
	}
	if w := kinds[kind]; w != "" {
		return w
	}
	if mailboxFull.MatchString(reply) {
		return "the mailbox is full"
	}
	for _, r := range replies {
		if r.words.MatchString(reply) {
			return kinds[r.kind]
		}
	}
	if reply == "" {
		return "it does not say why"
	}
	return quoted(reply)
}

// NoMailbox says whether a mail server refused a recipient because there is no such mailbox.
func NoMailbox(kind maillog.Kind, reply string) bool {
	return meaning(kind, reply) == kinds[maillog.UnknownRecipient]
}

func kindWords(f *logsearch.Find) string {
	if f.Node != "" && kinds[f.Kind] == "" {
		return "the log of " + f.Node + " has the reason"
	}
	return meaning(f.Kind, Reply(f.Line))
}

// conclude writes the sentence about senders.
func (c *inquiry) conclude() {
	guilty := c.guilty()
	if len(guilty) > 0 {
		c.out.Result, c.out.Words, c.out.Passes = control.ResultBlocked, c.blockedWords(guilty), c.Passes
		return
	}
	for _, s := range c.out.Senders {
		if s.Blocked {
			c.note(fmt.Sprintf("%s used this name here and is blocked. The SPF record of the name does not allow it, so this was probably a forger.", control.ShortPrefix(s.Prefix)))
		}
	}
	c.out.Result = control.ResultFree
	c.out.Words = c.free()
	passed, refused := c.out.Passed, c.out.Refused
	if who, waits := c.waiting(); waits != "" {
		c.out.Result = control.ResultRefused
		c.out.Words += fmt.Sprintf(", but %s %s. Its mail arrives later by itself; this lets it in at once: mxshieldctl allow add %s --for 1d", who, waits, who)
		return
	}
	if who, at := c.letIn(refused); !at.IsZero() {
		// Both are known to the second. Somebody lets a sender in after a refusal, and not before it.
		if refused != nil && !refused.Time.Truncate(time.Second).After(at) {
			refused = nil // it says nothing about the mail that comes now
		}
		if refused == nil && (passed == nil || passed.Time.Before(at)) {
			c.out.LetIn = at.UTC()
			c.out.Words = c.letInWords(who, at)
			return
		}
	}
	switch {
	case refused != nil && (passed == nil || !refused.Time.Before(passed.Time)):
		c.out.Result = control.ResultRefused
		c.out.Words += fmt.Sprintf(", but your mail server refused %s at %s: %s.", c.whose, control.Clock(refused.Time, c.now), refused.Words)
	case passed != nil:
		c.out.Words += fmt.Sprintf("; %s was accepted at %s.", c.whose, control.Clock(passed.Time, c.now))
	case c.number() == 0: // perhaps the DNS did not answer, so a sender may be blocked
		c.out.Result = control.ResultUnclear
		c.out.Words = c.nobody()
	case c.out.Logs != nil && !c.out.Logs.Since.IsZero():
		c.out.Words += fmt.Sprintf("; the logs have no mail from it since %s.", control.Clock(c.out.Logs.Since, c.now))
	default:
		c.out.Words += "."
	}
	switch {
	case !c.hidden || passed != nil || refused != nil:
	case len(c.out.Senders) == 0:
		c.out.Result = control.ResultUnclear
		c.out.Words = "The DNS does not tell who sends for " + c.about() + ". Ask again, or with the address of its mail server."
	default:
		c.out.Words += " The DNS does not tell all its senders: if the mail does not arrive, ask with the address of its mail server."
	}
}

// letIn finds the sender that somebody let in last, and when that was. If the log has a refusal, only its sender counts.
func (c *inquiry) letIn(refused *control.LogFind) (who string, at time.Time) {
	for _, s := range c.out.Senders {
		if refused != nil && refused.Source.IsValid() && !s.Prefix.Contains(refused.Source) {
			continue
		}
		d := c.Shield.Decide(s.Prefix)
		if t := control.LetIn(&d, c.now); t.After(at) {
			who, at = control.ShortPrefix(s.Prefix), t
		}
	}
	return who, at
}

func (c *inquiry) letInWords(who string, at time.Time) string {
	when := control.Clock(at, c.now)
	if who == c.out.About || c.number() == 1 {
		return fmt.Sprintf("%s any more: it was let in at %s. %s", c.free(), when, control.NextTry)
	}
	return fmt.Sprintf("%s any more: %s was let in at %s. %s", c.free(), who, when, control.NextTry)
}

// waiting finds a sender that a flood keeps out.
func (c *inquiry) waiting() (who, waits string) {
	for _, s := range c.out.Senders {
		if c.Waits == nil || !s.Prefix.IsSingleIP() || s.Blocked {
			continue
		}
		if waits = c.Waits(s.Prefix.Addr()); waits != "" {
			return control.ShortPrefix(s.Prefix), waits
		}
	}
	return "", ""
}

// nobody says that no sender is known.
func (c *inquiry) nobody() string {
	if c.out.About == "" {
		return "The text does not name the sender. Ask with the sender's mail address."
	}
	if c.closed {
		return "The SPF record of " + c.out.About + " lets nobody send mail, so who does is probably a forger."
	}
	words := "Nobody knows who sends for " + c.out.About
	if c.out.Logs != nil && !c.out.Logs.Since.IsZero() {
		words += ", and the logs have no mail from it since " + control.Clock(c.out.Logs.Since, c.now)
	}
	return words + ". Ask with the address of the mail server that sends."
}

// free says that nobody is blocked.
func (c *inquiry) free() string {
	switch n := c.number(); {
	case c.out.About == "" && n > 0:
		return "None of the addresses in this text is blocked"
	case len(c.out.Senders) == 1 && control.ShortPrefix(c.out.Senders[0].Prefix) == c.out.About:
		return c.out.About + " is not blocked"
	case n == 0:
		return "No sender of " + c.about() + " is known or blocked"
	case n == 1:
		return "The only known sender of " + c.about() + " is not blocked"
	default:
		return fmt.Sprintf("None of the %d known senders of %s is blocked", n, c.about())
	}
}

func (c *inquiry) about() string {
	if c.out.About == "" {
		return "this text"
	}
	return c.out.About
}

// number counts the senders that belong to the name.
func (c *inquiry) number() (n int) {
	for _, s := range c.out.Senders {
		if !(s.Claimed() && c.closed) {
			n++
		}
	}
	return n + c.out.More
}

// blockedWords says which senders are blocked, why, until when, and how to let them in.
func (c *inquiry) blockedWords(guilty []control.AskSender) string {
	first := &guilty[0]
	who := control.ShortPrefix(first.Prefix)
	is := " is BLOCKED"
	if c.Passes != "" {
		is = " would be BLOCKED"
	} else if c.partly(guilty) {
		is = " is partly BLOCKED"
	}
	var b strings.Builder
	switch {
	case who == c.out.About:
		b.WriteString(who + is)
	case c.out.About == "": // several addresses in a text
		b.WriteString(who + ", which the text names," + is)
	case isNetwork(c.out.About):
		b.WriteString(c.out.About + " as a whole is not blocked, but " + who)
		if n := len(guilty) - 1 + c.out.More; n > 0 {
			fmt.Fprintf(&b, " and %d more", n)
			is = strings.Replace(is, " is ", " are ", 1)
		}
		b.WriteString(" in it" + is)
	case c.number() == 1:
		b.WriteString(c.about() + is + ": its only known sender, " + who)
	default:
		fmt.Fprintf(&b, "%s%s: %d of its %d known senders, %s", c.about(), is, len(guilty), c.number(), who)
		if n := len(guilty) - 1; n > 0 {
			fmt.Fprintf(&b, " and %d more", n)
		}
	}
	if first.Why != nil && first.Why.Decision.By != nil {
		if words := first.Why.Because(); words != "" {
			b.WriteString(", because " + words)
		}
		if until := first.Why.Decision.Until; until.IsZero() {
			b.WriteString(", without end")
		} else {
			b.WriteString(", until " + control.Clock(until, c.now))
		}
	}
	if c.Passes != "" {
		return b.String() + "; " + c.Passes + "."
	}
	return b.String() + "; this lets it in: " + first.Undo
}

// partly says whether mail of some senders was accepted after others had been blocked.
func (c *inquiry) partly(guilty []control.AskSender) bool {
	w := guilty[0].Why
	return c.out.Passed != nil && len(guilty) < c.number() && w != nil && w.Decision.By != nil && c.out.Passed.Time.After(w.Decision.By.Since)
}

// isNetwork says whether a question was about a CIDR.
func isNetwork(about string) bool {
	_, err := netip.ParsePrefix(about)
	return err == nil
}

// told is what a sender hears from the agent with tell_blocked.
var told = regexp.MustCompile(`\brefuses mail from .{7,100} since [\d-]+ [\d:]+ UTC because `)

// concludeRefusal writes the sentence about a refusal of ours that the text tells of.
func (c *inquiry) concludeRefusal(r Refusal) {
	c.conclude()
	known := len(c.out.Senders) > 0
	switch {
	case c.out.Result == control.ResultBlocked:
		if !r.Silent && !told.MatchString(r.Reply) { // this mail has reached the mail server: to let the sender in is not enough
			c.out.Words = "Your mail server refused this mail: " + meaning(r.Kind, r.Reply) + ". Besides, " + c.out.Words
		}
	case told.MatchString(r.Reply):
		c.out.Words = "The sender was blocked then, and was told so. Now: " + c.out.Words + c.sendAgain()
	case r.Silent && c.out.Result == control.ResultUnclear:
		c.out.Words = "Your mail server did not answer, and this is what blocked senders see. " + c.out.Words
	case r.Silent:
		then := "Your mail server did not answer then. Now: "
		if who, at := c.blockedLately(); who != "" {
			then = fmt.Sprintf("Your mail server did not answer then: %s was blocked at %s. Now: ", who, control.Clock(at, c.now))
		}
		c.out.Words = then + c.out.Words + c.sendAgain()
	default:
		c.out.Result = control.ResultRefused
		c.out.Words = "Your mail server refused it: " + meaning(r.Kind, r.Reply) + "."
		if known {
			c.out.Words += " mxshield blocks none of its senders."
		}
	}
}

// sendAgain says what becomes of the mail in a pasted text, now that its sender is free.
func (c *inquiry) sendAgain() string {
	if c.out.Result != control.ResultFree {
		return ""
	}
	return " A message that came back must be sent again."
}

// returnedAfter is how long mail servers try at most, as far as they follow RFC 5321 4.5.4.1, and a bit.
const returnedAfter = 7 * 24 * time.Hour

// blockedLately finds a sender that was blocked when mail may have come that was returned since.
func (c *inquiry) blockedLately() (who string, at time.Time) {
	for _, s := range c.out.Senders[:min(len(c.out.Senders), maxExplained)] {
		w := s.Why
		if w == nil {
			found, err := c.Shield.Why(s.Prefix)
			if err != nil {
				continue // the answer is good without it
			}
			w = &found
		}
		for _, h := range w.History {
			if h.Action == "block" && h.Time.After(at) && c.now.Sub(h.Time) < returnedAfter {
				who, at = control.ShortPrefix(h.Prefix), h.Time
			}
		}
	}
	return who, at
}

func elsewhereWords(by string, r Refusal) string {
	if by == "" {
		by = "somebody else"
	}
	if r.Silent {
		return by + " did not answer. That is none of your servers."
	}
	if r.Reply == "" {
		return "This was refused by " + by + ", not by you."
	}
	return "This was refused by " + by + ", not by you: " + quoted(r.Reply)
}

func quoted(s string) string { return `"` + strings.ReplaceAll(control.Printable(s), `"`, `'`) + `"` }
