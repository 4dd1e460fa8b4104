package web

import (
	"cmp"
	"net/netip"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// This file prepares the section that the result page has for each blocked sender.

// blockedSender is the template data for one blocked sender.
type blockedSender struct {
	control.AskSender
	Form         *unblockForm // nil if the visitor may not unblock the sender
	Network      netip.Prefix // the wider network that is blocked as a whole, if any
	Since, Until time.Time
	Reason       string
	Effect       string
	Advice       string
}

// newBlockedSender describes the block of a sender, whose Why must not be nil.
func newBlockedSender(sender *control.AskSender, v visitor) blockedSender {
	why := sender.Why
	view := blockedSender{
		AskSender: *sender,
		Until:     why.Decision.Until,
		Reason:    toSentence(why.BlockReason()),
		Effect:    "It cannot deliver mail. Users at this IP address can still log in.",
		Advice:    unblockAdvice[block.NoCause],
	}

	if why.Decision.Scope == block.ScopeAll {
		view.Effect = "It cannot deliver mail, and users at this IP address cannot log in."
	}
	if ports := control.PortList(why.Ports); ports != "" {
		view.Effect += " The block applies to " + ports + "."
	}

	source := sender.Prefix
	if entry := why.Decision.By; entry != nil {
		view.Since = entry.Since
		if entry.Prefix.Bits() < source.Bits() {
			view.Network = entry.Prefix
		}
		if !strings.HasPrefix(entry.Reason, control.BanReasonPrefix) { // no colleague has made a ban
			view.Advice = cmp.Or(unblockAdvice[entry.Cause], view.Advice)
		}

		// IPv6 hosts change their addresses frequently. If the sender is part of a /64 that is blocked as a whole,
		// offer to unblock that /64.
		network := block.SourceOf(source.Addr(), block.SourceBits6)
		isNetworkBlocked := entry.Prefix.Bits() <= network.Bits()
		if isNetworkBlocked && source.Bits() > network.Bits() {
			source = network
		}
	}
	view.Form = newUnblockForm(source, v)

	switch {
	case sender.Claimed():
		view.Advice = "This server used the sender's domain but was not found in the domain's SPF record, " +
			"so its mail may be forged. Ask the caller for the IP address of their sending server first."
	case len(why.LoginsAfterFailures) > 0:
		view.Advice = "Some logins from this IP address have failed, and others have succeeded. " +
			"The cause may be a device with an old password, or a leaked or guessed password. " +
			"Ask the owners of the accounts that logged in. If a login was not theirs, change that password " +
			"and keep the block. Otherwise, have the old password updated, then unblock it."
	case why.Rules() == control.GuessedAccount:
		view.Advice = "Attackers are guessing one account's password from many IP addresses, " +
			"with one or two attempts each. " +
			"If this IP address belongs to one of our users, they probably mistyped the password: unblock it."
	}

	return view
}

// newBlockedElsewhere is like newBlockedSender, for a sender that only peers block.
func newBlockedElsewhere(sender control.AskSender, nodes []control.NodeReport, v visitor) blockedSender {
	onPeer := control.PlacementOf(sender.Prefix, nodes).Block
	sender.Why = cmp.Or(sender.Why, new(control.Why))

	asIfLocal := sender
	asIfLocal.Why = &control.Why{Decision: block.Decision{Scope: onPeer.Scope, Until: onPeer.Until}}
	if onPeer.Network.IsValid() {
		asIfLocal.Why.Decision.By = &block.Entry{Prefix: onPeer.Network}
	}
	view := newBlockedSender(&asIfLocal, v)
	view.AskSender = sender
	view.Reason = toSentence(onPeer.Reason)
	view.Effect += " The block applies only on " + control.SummarizeNames(sender.BlockedOn) + "."
	if !sender.Claimed() {
		view.Advice = cmp.Or(unblockAdvice[onPeer.Cause], view.Advice)
	}
	return view
}

// unblockAdvice maps the cause of a block to advice on what the helpdesk should do before unblocking. The entry for
// block.NoCause is the default.
var unblockAdvice = map[block.Cause]string{
	block.NoCause: "If you know this sender, unblock it.",
	block.DNSBL: "If you know this sender, unblock it. " +
		"The sender should also request removal from these blocklists, because other sites reject its mail too.",
	block.AuthBrute: "The usual cause is a phone or computer with an old password. " +
		"Have the user update the password on that device, then unblock it. " +
		"If no user has a device at this IP address, keep the block, and check for a guessed password.",
	block.Feed:   "Many attacks come from this IP address or its network. Unblock it only if you know the sender well.",
	block.Trap:   "Do not give the sender any more details. If you know the sender well, unblock it.",
	block.Manual: "Check with the colleague who blocked it before you unblock it.",
}
