package responder

import (
	"cmp"
	"fmt"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// refusalOf returns what a blocked sender hears: who refuses his mail, since when, why, until when, and where to ask. rules are those
// behind the block. Only a single address that was blocked by hand is refused for good, and only if it is a stranger. All others keep
// their mail, so that it arrives when the block is over. If those who write to a trap were an exception, they would know it by that.
func refusalOf(d *block.Decision, rules string, source netip.Addr, name, contact string, stranger bool) Refusal {
	if !d.Drop || d.By == nil {
		return Refusal{Over: true, Text: fmt.Sprintf("%s does not refuse mail from %s any more; try again in a few minutes", name, source)}
	}
	by, who := d.By, source.String()
	if !by.Prefix.IsSingleIP() {
		who = fmt.Sprintf("%s, the network of %s,", by.Prefix, who) // the reason may be what its neighbours did
	}
	end := "until somebody ends this"
	if !d.Until.IsZero() {
		end = "until " + senderTime(d.Until)
	}
	return Refusal{
		ForGood: stranger && by.Prefix.IsSingleIP() && by.Cause == block.Manual,
		Text: fmt.Sprintf("%s refuses mail from %s since %s because %s, %s; questions: %s",
			name, who, senderTime(by.Since), control.Offence(by.Cause, rules), end, cmp.Or(contact, "the postmaster, from another mail server")),
	}
}

func senderTime(t time.Time) string { return t.UTC().Format("2006-01-02 15:04 UTC") }
