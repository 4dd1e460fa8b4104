//go:build linux

package e2e

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
)

// This file runs the lab's SMTP clients on the network of a rig.

// guessesForBlock is a number of nonexistent recipients that is sure to cause a block. Each adds 10 points, and the
// threshold is 100.
const guessesForBlock = 40

// shortTimeouts is for clients that may get blocked and should not wait long for a dropped reply.
var shortTimeouts = lab.Talk{Reply: 3 * time.Second}

// longTimeouts is for clients that are not blocked and whose every reply matters. They wait as long as real MTAs do, so
// that a busy machine cannot make them time out and any failure is caused by the agent.
var longTimeouts = lab.Talk{Connect: waitTimeout, Reply: waitTimeout}

// sendMail sends mail as a legitimate client.
func (r *rig) sendMail(from netip.Addr, to netip.AddrPort, o lab.LegitimateOptions) lab.LegitimateResult {
	return lab.SendLegitimateMail(r.t.Context(), r.topology.Net, from, to, o)
}

// runDictionaryAttack runs a dictionary attack with the given options.
func (r *rig) runDictionaryAttack(from netip.Addr, to netip.AddrPort, o lab.DictionaryOptions) lab.Result {
	return lab.RunDictionaryAttack(r.t.Context(), r.topology.Net, from, to, o)
}

// guessRecipients tries n nonexistent recipients on port 25 of the mail host. The client has short timeouts, so that it
// gives up soon after it is blocked.
func (r *rig) guessRecipients(from netip.Addr, n int) lab.Result {
	return r.runDictionaryAttack(from, r.smtpAddr(from), lab.DictionaryOptions{Talk: shortTimeouts, Recipients: n})
}

// blockByDictionaryAttack has a source try nonexistent recipients, and waits for the resulting block.
func (r *rig) blockByDictionaryAttack(from netip.Addr) control.Why {
	r.t.Helper()
	return r.blockByGuesses(from, guessesForBlock)
}

// blockByGuesses has a source try up to n nonexistent recipients, and waits for the resulting block. A slow server can
// make the client time out before it is blocked. The client then continues with the remaining recipients.
func (r *rig) blockByGuesses(from netip.Addr, n int) control.Why {
	r.t.Helper()
	for n > 0 {
		got := r.guessRecipients(from, n)
		timedOut := got.Blocked()
		if !timedOut || r.why(from).Decision.Drop {
			break
		}
		n -= max(got.Rejected, 1)
	}
	return r.awaitBlock(from)
}

// expectDelivery sends mail as a legitimate client, and checks that the server accepts all of the messages. It reports
// whether the server did.
func (r *rig) expectDelivery(from netip.Addr, to netip.AddrPort, o lab.LegitimateOptions) bool {
	r.t.Helper()
	got := r.sendMail(from, to, o)

	want := max(o.Messages, 1)
	if got.Accepted != want {
		why, _ := r.ctl("why", from.String())
		r.t.Errorf("%s accepted %d messages from %s, want %d: %+v\n%s", to, got.Accepted, from, want, got, why)
	}
	return got.Accepted == want
}

// mustDeliver is like expectDelivery, but ends the test on failure.
func (r *rig) mustDeliver(from netip.Addr, to netip.AddrPort, o lab.LegitimateOptions) {
	r.t.Helper()
	if !r.expectDelivery(from, to, o) {
		r.t.FailNow()
	}
}

// sendCommands runs an SMTP session with the given commands, and returns the replies.
func (r *rig) sendCommands(from netip.Addr, to netip.AddrPort, talk lab.Talk, commands ...string) []string {
	return lab.SendCommands(r.t.Context(), r.topology.Net, from, to, talk, commands)
}
