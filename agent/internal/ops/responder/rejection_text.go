package responder

import (
	"cmp"
	"fmt"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// buildRejection returns the SMTP reply for a blocked sender. The reply states which host rejects the mail, why, since
// and until when, and whom to contact. The rules argument names the scoring rules that caused the block, and help
// is the result of helpText.
//
// The rejection is permanent only for an unknown client whose single address was blocked manually. All other senders
// are deferred, so their mail arrives after the block expires. That includes senders that hit a spamtrap, because a
// different reply would reveal the trap.
func buildRejection(
	d *block.Decision, rules string, source netip.Addr, name, help string, unknownClient bool,
) Rejection {
	if !d.Drop || d.By == nil {
		return Rejection{
			Unblocked: true,
			Text:      fmt.Sprintf("%s no longer blocks mail from %s; please try again in a few minutes", name, source),
		}
	}

	by := d.By
	who := source.String()
	if !by.Prefix.IsSingleIP() { // another host in the network may have caused the block
		who = fmt.Sprintf("%s (the network of %s)", by.Prefix, who)
	}
	end := "the block does not expire"
	if !d.Until.IsZero() {
		end = "the block expires at " + formatUTC(d.Until)
	}

	return Rejection{
		Permanent: unknownClient && by.Prefix.IsSingleIP() && by.Cause == block.Manual,
		Text: fmt.Sprintf("%s has blocked mail from %s since %s because %s; %s; %s",
			name, who, formatUTC(by.Since), control.Offence(by.Cause, rules), end, help),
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

func formatUTC(t time.Time) string { return t.UTC().Format("2006-01-02 15:04 UTC") }
