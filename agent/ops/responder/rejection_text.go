package responder

import (
	"cmp"
	"fmt"
	"net/netip"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// buildRejection returns the SMTP reply for a blocked sender. The reply states which host rejects the mail, why, since
// and until when, and whom to contact:
//
//	mx.example.org has blocked mail from 192.0.2.7 since 2026-12-23 12:00:00 UTC because it tried to send mail to
//	nonexistent recipients; the block expires at 2026-12-26 12:00:00 UTC; for help: help@example.org
//
// d is the block table's decision for source, rules names the scoring rules that caused the block, and help is the
// result of helpText. An unknown client is one from which no mail has been accepted.
//
// The rejection is permanent only for an unknown client whose single address was blocked manually. All other senders
// are deferred, so their mail arrives after the block expires. That includes senders that hit a spamtrap, because a
// different reply would reveal the trap.
func buildRejection(
	d *block.Decision, rules string, source netip.Addr, mxName, help string, isUnknownClient bool,
) Rejection {
	if !d.Drop || d.By == nil {
		text := fmt.Sprintf("%s no longer blocks mail from %s; please try again in a few minutes", mxName, source)
		return Rejection{Unblocked: true, Text: text}
	}

	entry := d.By
	if entry.IsImported() {
		rules = "" // it is not known who made the block
	} else if entry.Cause == block.Manual {
		rules = entry.Reason
	}
	blocked := source.String()
	if !entry.Prefix.IsSingleIP() { // another host in the network may have caused the block
		blocked = fmt.Sprintf("%s (the network of %s)", entry.Prefix, blocked)
	}
	expiry := "the block does not expire"
	if !d.Until.IsZero() {
		expiry = "the block expires at " + hint.Time(d.Until.UTC())
	}

	return Rejection{
		Permanent: isUnknownClient && entry.Prefix.IsSingleIP() && entry.Cause == block.Manual,
		Text: fmt.Sprintf("%s has blocked mail from %s since %s because %s; %s; %s",
			mxName, blocked, hint.Time(entry.Since.UTC()), control.Offence(entry.Cause, rules), expiry, help),
	}
}

// helpText tells a blocked sender where to get help. link and contact are optional. Without them, the text refers to
// the postmaster of domain.
func helpText(link, contact, domain string) string {
	switch {
	case link != "" && contact != "":
		return "for help: " + link + " or " + contact
	case link != "" || contact != "":
		return "for help: " + cmp.Or(link, contact)
	case domain != "":
		return "for help, write to postmaster@" + domain + " from another server"
	}
	return "for help, write to the postmaster from another server"
}
