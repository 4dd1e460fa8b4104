package complaints

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/logs/logsearch"
)

// This file verifies the queued complaints against the mail log, and completes them.

const (
	maxMessageAge   = 30 * 24 * time.Hour
	addressLookback = 7 * 24 * time.Hour // how far back the log is searched if a complaint gives only an IP address
	maxClockSkew    = 24 * time.Hour     // tolerance for log times, which may be 14 hours off without a time zone
)

// verifyNextBatch searches the log for the messages of the oldest complaints, and counts those that it finds. It
// completes or forwards each complaint. If ctx is done first, the batch remains in the state file.
func (in *Inbox) verifyNextBatch(ctx context.Context) {
	if ctx.Err() != nil {
		return
	}
	batch := in.nextBatch()
	if len(batch) == 0 {
		return
	}
	in.wakeup.Notify() // there may be another batch

	handled := 0
	defer func() { // after a panic, fail the rest of the batch: a retry might panic again
		if ctx.Err() == nil {
			for _, pending := range batch[handled:] {
				in.finish(pending, errInternal)
			}
		}
	}()

	start := time.Now()
	found, evidence := in.search(ctx, batch)
	searchTime := time.Since(start)
	if ctx.Err() != nil {
		return
	}

	for _, pending := range batch {
		in.verify(ctx, pending, found, evidence)
		handled++
	}
	in.mu.Lock()
	in.currentBatch = nil
	in.mu.Unlock()

	// Pause, so that searching takes at most a fifth of a CPU. A busy host writes gigabytes of log a day and
	// receives complaints every minute. Those that arrive during the pause share the next search.
	task.Sleep(ctx, 4*searchTime)
}

// batchEvidence holds what the log shows about each interpretation of the complaints in a batch.
type batchEvidence map[*Complaint]*logsearch.MessageEvidence

// search looks up the messages of a batch in one pass over the log.
func (in *Inbox) search(ctx context.Context, batch []*pendingComplaint) (*logsearch.MessageResults, batchEvidence) {
	var wanted []*Complaint
	var queries []logsearch.Message
	for _, pending := range batch {
		for c := &pending.Complaint; c != nil && !pending.isWithdrawal(); c = c.Alternative {
			wanted = append(wanted, c)
			queries = append(queries, logQueryFor(c))
		}
	}

	found := logsearch.FindMessages(ctx, in.opts.Logs(), queries)
	evidence := batchEvidence{}
	for i, c := range wanted {
		evidence[c] = &found.Evidence[i]
	}
	return &found, evidence
}

// logQueryFor returns the log query that finds the message that a complaint is about. The query covers the arrival
// times in the message, if it has any, but goes back at most maxMessageAge.
func logQueryFor(c *Complaint) logsearch.Message {
	if !c.identifiesMessage() {
		return logsearch.Message{Client: c.Client, From: time.Now().Add(-addressLookback)}
	}

	query := logsearch.Message{
		IDs:       c.QueueIDs,
		MessageID: c.MessageID,
		Client:    c.Client,
		From:      time.Now().Add(-maxMessageAge),
	}
	if !c.LatestArrival.IsZero() {
		query.To = c.LatestArrival.Add(maxClockSkew)
	}
	if from := c.EarliestArrival.Add(-maxClockSkew); from.After(query.From) {
		query.From = from
	}
	return query
}

// verify acts on the result of the log search for one complaint, and then completes or forwards the complaint.
func (in *Inbox) verify(
	ctx context.Context, pending *pendingComplaint, found *logsearch.MessageResults, evidence batchEvidence,
) {
	c := &pending.Complaint
	if c.Alternative != nil && !pending.isWithdrawal() && (!evidence[c].Found || evidence[c].Outbound) {
		c = c.Alternative
	}

	switch proof := evidence[c]; {
	case pending.isWithdrawal():
		in.finishWithdrawal(ctx, pending)
	case !proof.Found:
		pending.rejection = notFoundError(c, found)
	case pending.IsOnlyReport && !proof.Outbound:
		pending.rejection = notOutgoingError()
	case c.IsFeedbackReport, proof.Outbound && pending.IsReport: // a Received field need not show the login
		pending.result, pending.rejection = in.handleFeedback(c, proof)
	case proof.Outbound:
		pending.rejection = rejectf(CauseLocalSender, hintCheckAccounts,
			"the message was sent by one of your own users")
	case in.wasResent(pending, proof.Sender):
		pending.rejection = rejectf(CauseMailingList, hintContactList,
			"the message was resent by a local mailing list or program; %s did not send it to this user", c.Client)
	default:
		pending.result, pending.rejection = in.countVerifiedComplaint(ctx, pending)
	}

	if pending.needsPeers() && !pending.isFromPeer && len(in.peerNames()) > 0 {
		in.forward(pending)
	} else {
		in.complete(pending)
	}
}

// wasResent is like Complaint.WasResent, but also works for a complaint that a peer has forwarded.
func (in *Inbox) wasResent(pending *pendingComplaint, senderOnArrival string) bool {
	if pending.SenderHash == 0 {
		return pending.WasResent(senderOnArrival)
	}
	return isPlainAddress(senderOnArrival) && in.clusterHash(senderOnArrival) != pending.SenderHash
}

// complete ends the verification of a complaint with its outcome so far.
func (in *Inbox) complete(pending *pendingComplaint) {
	if pending.rejection == nil {
		in.finish(pending, nil)
	} else {
		in.finish(pending, pending.rejection)
	}
}

// finish deletes a complaint from the state file and answers it. Only the node on which it was submitted records a
// rejection.
func (in *Inbox) finish(pending *pendingComplaint, err error) {
	// A commit asks one component after another for its changes. One that is under way may have missed the effects of
	// this complaint, such as an incident, so it must not include the deletion.
	in.opts.State.BeginChange()
	defer in.opts.State.EndChange()

	if !pending.isFromPeer {
		err = in.recordRejection(err, pending.IsReport)
	}

	in.mu.Lock()
	defer in.mu.Unlock()
	in.deleteLocked(pending)
	pending.answer(pending.result, err)
}

var errInternal = &control.Error{
	Status: http.StatusInternalServerError,
	Text:   "cannot verify the complaint: internal error",
	Hint:   "try again, and see the agent's log for details",
}

// notFoundError explains why the log does not confirm a complaint.
func notFoundError(c *Complaint, found *logsearch.MessageResults) *RejectError {
	// Describe the message, as in "message 4Bx1Zk2Yq from 192.0.2.7".
	description := "message"
	if len(c.QueueIDs) > 0 {
		description += " " + strings.Join(c.QueueIDs, " or ")
	}
	if c.MessageID != "" {
		description += " with Message-ID " + c.MessageID
	}
	if c.Client.IsValid() {
		description += " from " + c.Client.String()
	}

	arrival := control.LocalTime(c.LatestArrival)
	since := control.LocalTime(found.SearchedSince)
	// A message without an arrival time is not known to be older than the log, but may be in a part that is unreadable.
	mayBeBeforeLog := c.LatestArrival.Before(found.SearchedSince)
	isBeforeLog := mayBeBeforeLog && !c.LatestArrival.IsZero()
	switch {
	case mayBeBeforeLog && len(found.ReadErrors) > 0:
		return rejectf(CauseOlderThanLog, "",
			"cannot search for the %s: %s", description, hint.Text(found.ReadErrors[0]))
	case found.SearchedSince.IsZero():
		return rejectf(CauseOlderThanLog, "configure a log file or the journal as a log input",
			"no mail log is available to search for the %s", description)
	case isBeforeLog && !found.Complete:
		return rejectf(CauseOlderThanLog, "",
			"the %s arrived at %s, but the mail log is too large and was searched only back to %s",
			description, arrival, since)
	case isBeforeLog:
		return rejectf(CauseOlderThanLog, "keep logs longer by raising `rotate` in the logrotate config",
			"the %s arrived at %s, but the mail log only goes back to %s", description, arrival, since)
	}

	remedy := ""
	if c.ReceivedBy != "" {
		remedy = fmt.Sprintf("the message was received by %.100q; "+
			"if that is a host of yours outside the cluster, submit the complaint there", c.ReceivedBy)
	}
	return rejectf(CauseNotInLog, remedy, "the mail log has no accepted %s since %s", description, since)
}
