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
// and until when, and whom to contact. The rules argument names the scoring rules that caused the block.
//
// The rejection is permanent only for an unknown client whose single address was blocked manually. All other senders
// are deferred, so their mail arrives after the block expires. That includes senders that hit a spamtrap, because a
// different reply would reveal the trap.
func buildRejection(d *block.Decision, rules string, source netip.Addr, name, contact string, unknownClient bool) Rejection {
	if !d.Drop || d.By == nil {
		return Rejection{Unblocked: true, Text: fmt.Sprintf("%s does not refuse mail from %s any more; try again in a few minutes", name, source)}
	}
	by, who := d.By, source.String()
	if !by.Prefix.IsSingleIP() {
		who = fmt.Sprintf("%s, the network of %s,", by.Prefix, who) // another host in the network may have caused the block
	}
	end := "until somebody ends this"
	if !d.Until.IsZero() {
		end = "until " + formatUTC(d.Until)
	}
	return Rejection{
		Permanent: unknownClient && by.Prefix.IsSingleIP() && by.Cause == block.Manual,
		Text: fmt.Sprintf("%s refuses mail from %s since %s because %s, %s; questions: %s",
			name, who, formatUTC(by.Since), control.Offence(by.Cause, rules), end, cmp.Or(contact, "the postmaster, from another mail server")),
	}
}

func formatUTC(t time.Time) string { return t.UTC().Format("2006-01-02 15:04 UTC") }
