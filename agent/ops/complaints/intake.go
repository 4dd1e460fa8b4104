package complaints

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"strings"

	"github.com/mxshield/mxshield/agent/control"
)

// This file turns a request into a queued complaint, and answers the request.

// Complain serves `mxshieldctl complain`, which submits a spam complaint. caller stands in for the complaining user if
// the request names none. It reports success only when the complaint or its effects are on disk.
func (in *Inbox) Complain(ctx context.Context, caller string, req control.Complaint) (control.ComplaintResult, error) {
	response, err := in.submit(ctx, caller, req)
	rejection, isRejected := errors.AsType[*RejectError](err)
	isDuplicate := isRejected && rejection.Cause == CauseDuplicate
	appearsInStatus := isReport(req) || errors.Is(err, errReportInJunk)
	err = in.recordRejection(err, appearsInStatus)

	// The reply to a duplicate confirms the first complaint, whose request may have timed out. After --later, only the
	// status shows why a report was rejected.
	if err == nil || isDuplicate || appearsInStatus && req.Later {
		if err := in.sync(); err != nil {
			return control.ComplaintResult{}, err
		}
	}

	// Report success for an asynchronous complaint that was rejected. The script that submitted it cannot act on a
	// rejection, and the MTA that runs the script might bounce the mail.
	if apiErr, ok := errors.AsType[*control.Error](err); ok && req.Later {
		return control.ComplaintResult{Words: apiErr.Text}, nil // Words is the message for the user
	}
	return response, err
}

// isReport reports whether a request has a message but names no user. The script that runs on a move to Junk names one.
func isReport(req control.Complaint) bool { return req.Reporter == "" && !req.Address.IsValid() }

// submit queues a complaint and, unless req.Later is set, waits for the result of its verification. A complaint that
// marks a message as not spam withdraws the user's earlier complaint.
func (in *Inbox) submit(
	ctx context.Context, caller string, req control.Complaint,
) (result control.ComplaintResult, err error) {
	pending, err := in.parseRequest(caller, req)
	if err != nil {
		return result, err
	}

	result.Words = "complaint queued; it will be counted if the message is found in the mail log"
	switch {
	case pending.isWithdrawal():
		in.withdraw(pending)
		if len(in.peerNames()) == 0 {
			in.finishWithdrawal(ctx, pending)
			return pending.result, nil
		}
		result = pending.result
		if !pending.foundComplaint {
			result.Words = "withdrawal queued for the peers"
		}
	case !pending.IsFeedbackReport && pending.Alternative == nil:
		source := in.opts.Block.SourceOf(pending.Client)
		if rejection := in.opts.Counter.Check(source, pending.Reporter, pending.At); rejection != nil {
			return result, rejection
		}
	}

	if err := in.enqueue(pending); err != nil || req.Later {
		return result, err
	}
	select {
	case <-pending.answered:
		return pending.response, pending.err
	case <-ctx.Done():
		result.Words += " (the search is still running)"
		return result, nil
	}
}

var errReportInJunk = rejectf(CauseNotComplaint, "",
	"a feedback loop report does not count when a user moves it to Junk; to count it, omit --reporter")

// notOutgoingError returns the rejection of mail to a report mailbox that could only count as a complaint.
func notOutgoingError() *RejectError {
	return rejectf(CauseNotComplaint, "", "the mail was sent to a report mailbox, but is not about your outgoing mail; "+
		"to count it as a complaint, run `mxshieldctl complain FILE` without --later")
}

// parseRequest determines which client and message a complaint is about.
func (in *Inbox) parseRequest(caller string, req control.Complaint) (*pendingComplaint, error) {
	// Login names that differ only in case are one user.
	name := cmp.Or(strings.ToLower(req.Reporter), caller)
	s := submission{ID: rand.Uint64(), At: in.trustedNow(), Reporter: in.reporter(name), IsReport: isReport(req)}

	if req.Address.IsValid() {
		if in.isInternal(req.Address) {
			return nil, rejectf(CauseLocalSender, hintCheckAccounts, "%s is one of your own IP addresses", req.Address)
		}
		s.Complaint = Complaint{Client: req.Address, NotSpam: req.NotSpam}
		return newPending(s), nil
	}

	namesUser := req.Reporter != ""
	complaint, err := Parse(req.Text, in.isInternal, namesUser)
	if err != nil {
		return nil, err
	}

	// A move to Junk is no report. Its script does not wait, unlike an operator who names the author of a report.
	if namesUser && req.Later {
		if complaint.IsFeedbackReport {
			return nil, errReportInJunk
		}
		complaint.Alternative = nil
	}

	// A job that reads the report mailboxes submits whatever anybody has sent there. If that counted as a complaint, a
	// user who also moves the message to Junk would count twice.
	if !namesUser && req.Later && !complaint.IsFeedbackReport && isForReportMailbox(req.Text, in.isInternal) {
		if complaint.Alternative == nil {
			return nil, notOutgoingError()
		}
		complaint = complaint.Alternative
		s.IsOnlyReport = true
	}

	s.Complaint = *complaint
	s.IsReport = s.IsReport || s.IsFeedbackReport
	s.NotSpam = s.NotSpam || req.NotSpam
	return newPending(s), nil
}

// reporter returns the hashes that identify a complaining user. The name cannot be recovered from them without the
// state file or the cluster key.
func (in *Inbox) reporter(name string) Reporter {
	sum := sha256.Sum256(binary.BigEndian.AppendUint64([]byte(name), in.opts.State.Seed()))
	return Reporter{NodeHash: binary.BigEndian.Uint64(sum[:]), ClusterHash: in.clusterHash(name)}
}
