package web

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// answerView is the template data for the result of a helpdesk lookup, which shows whether a sender is blocked.
type answerView struct {
	*control.Answer
	banner
	Blocked      []blockedSender
	OtherSenders []control.AskSender // senders of the looked-up domain that are not in Blocked
	NotBlocked   *control.Why        // details of a single sender that is not blocked
	// DelayedForm is the form that allowlists a sender that is being delayed during a flood. It is nil if there is no
	// such sender or the user may not allowlist it.
	DelayedForm     *unblockForm
	BlockablePrefix string // prefix that an admin may block from this page
}

// banner is the colored summary at the top of a result page. Icon conveys the status without relying on color.
type banner struct{ CSSClass, Icon, Headline, NextStep string }

var resultBanners = map[control.AskResult]banner{
	control.ResultBlocked:   {"bad", "✕", "Yes, we are blocking this sender", ""},
	control.ResultRefused:   {"warn", "!", "Yes, our mail server did not accept this message", "Tell the caller the reason. If it looks like a mistake, contact the mail server administrator."},
	control.ResultFree:      {"good", "✓", "No, we are not blocking this sender", "If mail is still missing, ask the caller for the complete error message and paste it above. It shows which server rejected the mail."},
	control.ResultElsewhere: {"info", "→", "No, the problem is at another mail server", "The caller needs to contact the operator of that server."},
	control.ResultOwn:       {"info", "i", "This belongs to our own site", "We never block our own servers."},
	control.ResultUnclear:   {"info", "?", "We need more information", "Ask the caller for the complete error message and paste it above. The sender's email address or domain also works."},
}

var (
	notEnforcedBanner = banner{"warn", "!", "No, but this sender would be blocked if blocking were on", "Blocking is not in effect, so its mail is arriving normally."}
	delayedBanner     = banner{"warn", "!", "No, but mail from this sender is delayed", "Our mail server is flooded with connections from unknown senders. The sender's server will retry, and the mail will arrive later."}

	blockedUserBanner        = banner{"bad", "✕", "Yes, we are blocking an IP address of this user", ""}
	ownUserBanner            = banner{"info", "i", "This address or login belongs to our site", "If the user cannot log in, ask for their public IP address and look it up, or check the password."}
	lockedAccountBanner      = banner{"bad", "✕", "This account is locked", accountAdvice}
	compromisedAccountBanner = banner{"warn", "!", "This account was reported as compromised", accountAdvice}

	// unblockedBanner has no next step, because the agent's response already states when mail will arrive.
	unblockedBanner = banner{"good", "✓", "This sender has been unblocked", ""}
	liftedBanner    = banner{"good", "✓", "The block of this sender has been lifted", ""}
)

const accountAdvice = "Contact the mail server administrator."

// newestErrorAdvice is the advice shown if the helpdesk has pasted a bounce but the sender is not blocked.
const newestErrorAdvice = "If new mail does not arrive either, ask the caller for the most recent error message and paste it above."

// blockedSender is the template data for one blocked sender.
type blockedSender struct {
	control.AskSender
	unblockForm
	Since, Until time.Time
	Reason       string
	Effect       string
	Advice       string
}

// unblockForm is the template data for the form that unblocks a sender.
type unblockForm struct {
	// UnblockPrefix is the address or network to unblock. It is empty if the sender is a whole network and the user is
	// not an admin.
	UnblockPrefix string
	Visitor       visitor
}

func newUnblockForm(source netip.Prefix, v visitor) unblockForm {
	if v.IsAdmin() || isSingleSource(source) {
		return unblockForm{control.ShortPrefix(source), v}
	}
	return unblockForm{Visitor: v}
}

func newAnswerView(a *control.Answer, v visitor) *answerView {
	p := &answerView{Answer: a, banner: resultBanners[a.Result]}
	if p.CSSClass == "" {
		p.banner = resultBanners[control.ResultUnclear]
	}
	proven := slices.ContainsFunc(a.Senders, func(x control.AskSender) bool { return x.Blocked && !x.Claimed() })
	for i := range a.Senders {
		x := &a.Senders[i]
		switch {
		case x.Blocked && x.Why != nil && x.Why.Decision.Drop && a.Result == control.ResultBlocked && (!proven || !x.Claimed()):
			p.Blocked = append(p.Blocked, newBlockedSender(x, v))
		case len(a.Senders) > 1 && control.ShortPrefix(x.Prefix) == a.About: // skip the looked-up network itself
		case len(a.Senders) > 1:
			p.OtherSenders = append(p.OtherSenders, *x)
		default:
			p.NotBlocked = x.Why
		}
	}
	switch {
	case a.Lock == control.LockConfirmed:
		p.banner = lockedAccountBanner
	case a.Lock != "":
		p.banner = compromisedAccountBanner
	case a.Passes != "":
		p.banner = notEnforcedBanner
		for i := range p.Blocked {
			p.Blocked[i].Effect = "None for now. Once blocking is on, it cannot deliver mail."
		}
	case a.Result == control.ResultBlocked && len(a.Senders) > 0 && slices.Contains(a.Senders[0].Known, "login"):
		p.banner = blockedUserBanner
	case a.Result == control.ResultOwn && a.Account:
		p.banner = ownUserBanner
	case p.NotBlocked != nil && p.NotBlocked.Waits != "":
		p.banner = delayedBanner
		if f := newUnblockForm(p.NotBlocked.Prefix, v); f.UnblockPrefix != "" {
			p.DelayedForm = &f
		}
	case !a.LetIn.IsZero() && slices.ContainsFunc(a.Senders, isLifted):
		p.banner = liftedBanner
	case !a.LetIn.IsZero():
		p.banner = unblockedBanner
	case a.Result == control.ResultFree && a.Refusal != nil:
		p.NextStep = newestErrorAdvice
	}
	if len(p.Blocked) > 0 || p.DelayedForm != nil { // a button replaces the command
		a.Words = cmp.Or(a.Summary, a.Words)
	}
	if prefix, err := block.ParsePrefix(a.About); err == nil && v.IsAdmin() && a.Result == control.ResultFree {
		p.BlockablePrefix = control.ShortPrefix(prefix)
	}
	return p
}

func isLifted(s control.AskSender) bool {
	return s.Why != nil && s.Why.Decision.Clear != nil && s.Why.Decision.Clear.IsDelisting()
}

func newBlockedSender(x *control.AskSender, v visitor) blockedSender {
	w := x.Why
	source := x.Prefix
	b := blockedSender{
		AskSender: *x,
		Until:     w.Decision.Until,
		Reason:    toSentence(w.BlockReason()),
		Effect:    "It cannot deliver mail. Users at this IP address can still log in.",
		Advice:    unblockAdvice[block.NoCause],
	}
	if w.Decision.Scope == block.ScopeAll {
		b.Effect = "It cannot deliver mail, and users at this IP address cannot log in."
	}
	if ports := control.PortList(w.Ports); ports != "" {
		b.Effect += " The block applies to " + ports + "."
	}
	if by := w.Decision.By; by != nil {
		b.Since = by.Since
		b.Advice = cmp.Or(unblockAdvice[by.Cause], b.Advice)
		// Offer to unblock the whole /64, because IPv6 hosts change their addresses frequently.
		if one := block.SourceOf(source.Addr(), block.SourceBits6); by.Prefix.Bits() <= one.Bits() && source.Bits() > one.Bits() {
			source = one
		}
	}
	if w.Rules() == control.GuessedAccount {
		b.Advice = "Attackers are guessing one account's password from many IP addresses, with one or two attempts each. If this IP address belongs to one of our users, they probably mistyped the password: unblock it."
	}
	if x.Claimed() {
		b.Advice = "This server used the sender's domain but was not found in the domain's SPF record, so its mail may be forged. Ask the caller for the IP address of their mail server first."
	}
	b.unblockForm = newUnblockForm(source, v)
	return b
}

// isSingleSource reports whether p is narrow enough to count as one sender: an IPv4 address, or at most an IPv6 /64.
func isSingleSource(p netip.Prefix) bool {
	return p.Bits() >= block.SourceOf(p.Addr(), block.SourceBits6).Bits()
}
