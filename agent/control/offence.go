package control

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// This file contains the descriptions of blocks that the agent, mxshieldctl and the web page share.

// offenceDescriptions maps each block cause to a description of what the source did. Spamtrap hits have the same text
// as complaints and spam filter hits. Otherwise a spammer could identify spamtraps by sending to one address at a time.
var offenceDescriptions = map[block.Cause]string{
	block.Dictionary: "it wrote to addresses that do not exist", block.DNSBL: "public lists name it as a source of spam",
	block.RelayProbe: "it tried to send mail to others through this server", block.AuthBrute: "it tried wrong passwords again and again",
	block.Trap: unwantedMailText, block.Complaint: unwantedMailText, block.ProtocolAbuse: "it does not behave as mail servers do",
	block.Flood: "it opened too many connections", block.Feed: "a list of attackers names it", block.Manual: "somebody here blocked it by hand",
}

// GuessedAccount is the value of [Grounds].Reason for a source that failed to log in to an account under distributed
// brute force attack.
const GuessedAccount = "guessed-account"

const unwantedMailText = "it sent unwanted mail"

// Offence returns the reason for a block as a clause that is safe to show to the blocked sender. The parameter rules
// names the scoring rules that led to the block, as in [Grounds].Reason, and may be empty.
func Offence(c block.Cause, rules string) string {
	switch {
	case c == block.AuthBrute && rules == GuessedAccount:
		// The source may have failed to log in only once, and may be the account's owner on an unfamiliar network, such
		// as in a hotel.
		return "it tried a wrong password for an account that is being attacked"
	case c == block.ProtocolAbuse && strings.HasPrefix(rules, "spam "):
		return unwantedMailText
	}
	if message := offenceDescriptions[c]; message != "" {
		return message
	}
	return "it behaves as senders of spam do" // fallback for causes added in a later release
}

// BlockReason returns the reason for the block as a clause, like [Offence]. It returns "" if the source is not blocked.
func (w *Why) BlockReason() string {
	by := w.Decision.By
	if by == nil || by.Kind != block.Block {
		return ""
	}
	if source := block.SourceOf(by.Prefix.Addr(), block.SourceBits6); by.Automatic() && by.Cause != block.Feed && by.Prefix.Bits() < source.Bits() {
		return "several addresses in this network attack"
	}
	if by.Cause == block.DNSBL && w.Grounds != nil {
		var names []string
		for _, l := range w.Grounds.Lists {
			if l.Name != "" {
				names = append(names, l.Name)
			}
		}
		switch all := strings.Join(names, " and "); {
		case all == "":
		case by.List != 0:
			return "the mail server refuses it by " + all
		case len(names) == 1:
			return "the DNS list " + all + " names it"
		default:
			return "the DNS lists " + all + " name it"
		}
	}
	return Offence(by.Cause, w.Rules())
}

// DescribeBlock returns a sentence about a blocked source, such as "192.0.2.7 is BLOCKED at port 25 until 10:30 on
// 2026-12-26 (71h left), because it ...".
func (w *Why) DescribeBlock(now time.Time) string {
	d, in, end := &w.Decision, "", "without end"
	if d.By.Prefix != w.Prefix {
		in = " as part of " + ShortPrefix(d.By.Prefix)
	}
	if !d.Until.IsZero() {
		end = fmt.Sprintf("until %s (%s left)", FormatClock(d.Until, now), FormatDuration(d.Until.Sub(now)))
	}
	return fmt.Sprintf("%s is BLOCKED%s at %s %s, because %s", ShortPrefix(w.Prefix), in, cmp.Or(PortList(w.Ports), DescribeScope(d.Scope)), end, w.BlockReason())
}

// Rules returns the rules that led to the block, such as "unknown-recipient 12x, trap 1x", or "" if they are unknown.
func (w *Why) Rules() string {
	switch {
	case w.Grounds != nil:
		return w.Grounds.Reason
	case w.Evidence != nil:
		return w.Evidence.Reason
	}
	return ""
}

// recentUnblockWindow is how long after an unblock the sender's mail may still be waiting in a remote queue.
const recentUnblockWindow = 12 * time.Hour

// RecentUnblockTime returns when the source was unblocked or allowed, or the zero time if that was not in the last 12
// hours. Mail that was blocked before may still be on its way.
func RecentUnblockTime(d *block.Decision, now time.Time) (at time.Time) {
	switch e := d.By; {
	case d.Drop:
	case d.Rule == block.RuleCleared:
		at = d.Clear.Since
	case d.Rule == block.RuleManualAllow:
		at = e.Since
	}
	if now.Sub(at) > recentUnblockWindow {
		return time.Time{}
	}
	return at
}

// NextTry is the sentence that tells users when mail from an unblocked sender will arrive. Under RFC 5321, section
// 4.5.4.1, servers retry for days, initially every half hour.
const NextTry = "Its mail arrives when its server tries again, mostly within an hour."
