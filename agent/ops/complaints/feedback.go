package complaints

import (
	"fmt"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/logs/logsearch"
)

// handleFeedback processes a provider's feedback loop report by opening an incident for the local account that sent the
// mail. It blocks nothing, because the report may be forged.
func (in *Inbox) handleFeedback(
	c *Complaint, proof *logsearch.MessageEvidence,
) (control.ComplaintResult, *RejectError) {
	switch {
	case c.NotSpam:
		const words = "the feedback loop report marks the message as not spam; no action taken"
		return control.ComplaintResult{Words: words}, nil
	case !proof.Outbound, in.isPeerAddress(proof.Login):
		return control.ComplaintResult{}, rejectf(CauseForwarded,
			"filter spam before forwarding, because providers treat forwarded spam as yours",
			"the message came from %s and was only forwarded by this host (queue ID %s)", proof.Source, proof.ID)
	case proof.Login == "":
		return control.ComplaintResult{}, rejectf(CauseNotInLog, "",
			"the mail log does not show which account sent message %s", proof.ID)
	}

	login := proof.Login
	senderType := "" // a user with a login
	if proof.FromProgram {
		login = in.opts.UserName(login)
		senderType = control.OfProgram
	}
	in.opts.Accounts.OpenCase(control.AccountCase{
		Of:    senderType,
		Login: login,
		Kind:  control.CaseComplaint,
		Since: in.trustedNow().UTC(),
		Queue: []string{proof.ID},
		Text:  "mail from this account was reported as spam",
	})

	in.mu.Lock()
	in.stats.Reports++
	in.mu.Unlock()
	return control.ComplaintResult{
		Login: login,
		Words: fmt.Sprintf("the message was sent by %q; run `mxshieldctl accounts` for details", login),
	}, nil
}
