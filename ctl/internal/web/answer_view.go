package web

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"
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
	control.ResultBlocked:   {"bad", "✕", "Yes, we block this sender", ""},
	control.ResultRefused:   {"warn", "!", "Yes, our mail server refused this mail", "Tell the caller the reason. If it is wrong, whoever runs the mail server can change that."},
	control.ResultFree:      {"good", "✓", "No, we do not block this sender", "Mail is missing all the same? Ask the caller for the whole error message, and paste it above: it says who refused the mail."},
	control.ResultElsewhere: {"info", "→", "No, somebody else refused this mail", "The caller must ask those who run the server that refused it."},
	control.ResultOwn:       {"info", "i", "This is one of our own servers", "It is never blocked here."},
	control.ResultUnclear:   {"info", "?", "We cannot tell yet", "Ask the caller for the whole error message, and paste it above. The address or the domain of the sender will do, too."},
}

var (
	notEnforcedBanner = banner{"warn", "!", "Not now, but we would block this sender", "Its mail arrives at the moment, as that of everybody else."}
	delayedBanner     = banner{"warn", "!", "No, but this sender has to wait", "Very many strangers want to bring mail now. Its server tries again, and the mail arrives later."}
	// unblockedBanner has no next step, because the agent's response already states when mail will arrive.
	unblockedBanner = banner{"good", "✓", "This sender is let in", ""}
)

// newestErrorAdvice is the advice shown if the helpdesk has pasted a bounce but the sender is not blocked.
const newestErrorAdvice = "If new mail does not arrive either, ask the caller for the newest error message, and paste it above."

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
		case x.Blocked && x.Why != nil && a.Result == control.ResultBlocked && (!proven || !x.Claimed()):
			p.Blocked = append(p.Blocked, newBlockedSender(x, v))
		case len(a.Senders) > 1 && control.ShortPrefix(x.Prefix) == a.About: // skip the looked-up network itself
		case len(a.Senders) > 1:
			p.OtherSenders = append(p.OtherSenders, *x)
		default:
			p.NotBlocked = x.Why
		}
	}
	// Remove the suggested unblock command from the text, because the page has a button for that.
	if words, _, ok := strings.Cut(a.Words, "; this lets it in"); ok {
		a.Words = words + "."
	}
	switch {
	case a.Passes != "":
		p.banner = notEnforcedBanner
		for i := range p.Blocked {
			p.Blocked[i].Effect = "Nothing at the moment. Later it cannot bring mail."
		}
	case p.NotBlocked != nil && p.NotBlocked.Waits != "":
		p.banner = delayedBanner
		if f := newUnblockForm(p.NotBlocked.Prefix, v); f.UnblockPrefix != "" {
			p.DelayedForm = &f
		}
	case !a.LetIn.IsZero():
		p.banner = unblockedBanner
	case a.Result == control.ResultFree && a.Refusal != nil:
		p.NextStep = newestErrorAdvice
	}
	if prefix, err := block.ParsePrefix(a.About); err == nil && v.IsAdmin() && a.Result == control.ResultFree {
		p.BlockablePrefix = control.ShortPrefix(prefix)
	}
	return p
}

func newBlockedSender(x *control.AskSender, v visitor) blockedSender {
	w, source := x.Why, x.Prefix
	b := blockedSender{AskSender: *x, Until: w.Decision.Until, Reason: toSentence(w.BlockReason()), Effect: "It cannot bring mail. Its users can still log in.", Advice: unblockAdvice[block.NoCause]}
	if w.Decision.Scope == block.ScopeAll {
		b.Effect = "It can neither bring mail nor log in."
	}
	if ports := control.PortList(w.Ports); ports != "" {
		b.Effect += " Closed to it: " + ports + "."
	}
	if by := w.Decision.By; by != nil {
		b.Since, b.Advice = by.Since, cmp.Or(unblockAdvice[by.Cause], b.Advice)
		// Offer to unblock the whole /64, because IPv6 hosts change their addresses frequently.
		if one := block.SourceOf(source.Addr(), block.SourceBits6); by.Prefix.Bits() <= one.Bits() && source.Bits() > one.Bits() {
			source = one
		}
	}
	if w.Rules() == control.GuessedAccount {
		b.Advice = "Attackers try the password of one account from very many addresses, each of them once or twice. If this is the address of a user, he has mistyped: let it in."
	}
	if x.Claimed() {
		b.Advice = "It used this name here, and nothing proves that it may: it can be a forger. Ask the caller for the address of the mail server first."
	}
	b.unblockForm = newUnblockForm(source, v)
	return b
}

// isSingleSource reports whether p is narrow enough to count as one sender: an IPv4 address, or at most an IPv6 /64.
func isSingleSource(p netip.Prefix) bool {
	return p.Bits() >= block.SourceOf(p.Addr(), block.SourceBits6).Bits()
}
