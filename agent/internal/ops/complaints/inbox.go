package complaints

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/accounts"
	"github.com/mxshield/mxshield/agent/internal/detect/engine"
	"github.com/mxshield/mxshield/agent/internal/detect/history"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/agent/internal/lib/wake"
	"github.com/mxshield/mxshield/agent/internal/logs/logsearch"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
	"github.com/mxshield/mxshield/agent/internal/store"
)

// An Inbox receives users' complaints about spam, and passes those that it can verify to the engine that scores and
// blocks clients. A complaint is usually the spam itself, for example a message that a user has moved to Junk.
//
// Headers can be forged, so a complaint counts only if the mail log shows that the client really delivered the message.
// Searching the log is slow. Complain therefore only parses and queues a complaint, and Run verifies the queue in
// batches.
//
// The Inbox also accepts feedback loop reports, in which another provider complains about mail from this host. Such a
// report blocks no client, but opens an incident about the local account that sent the mail.
type Inbox struct {
	opts   InboxOptions
	wakeup wake.Signal

	mu           sync.Mutex // guards the fields below
	queue        []*pendingComplaint
	currentBatch []*pendingComplaint // complaints in the current log search
	stats        control.Complaints
}

// A pendingComplaint is a complaint that awaits verification against the log.
type pendingComplaint struct {
	*Complaint
	query     logsearch.Message // finds the message in the log
	reporter  uint64            // identifies the complaining user; see reporterID
	withdrawn bool              // the user has retracted the complaint; guarded by Inbox.mu
	done      chan struct{}     // closed when response and err are set
	response  control.ComplaintResult
	err       error
}

const (
	complaintsKey    = "complaints" // key in the state file
	userEstimatorKey = "readers"
	saveInterval     = 5 * time.Minute // time between saves; a crash loses the complaints since the last save

	maxPendingComplaints = 20_000 // limits the queue of unverified complaints
	maxBatchSize         = 2000   // complaints per log search

	maxMessageAge   = 30 * 24 * time.Hour
	addressLookback = 7 * 24 * time.Hour // how far back the log is searched if a complaint gives only an IP address
	maxClockSkew    = 24 * time.Hour     // tolerance for log times, which may be 14 hours off without a time zone

	// If a /24 has at least minKnownSendersToExemptNetwork known senders, complaints alone do not block any address in
	// it.
	minKnownSendersToExemptNetwork = 5
)

// InboxOptions holds the dependencies of an Inbox.
type InboxOptions struct {
	Block config.Block

	Table         *block.Table
	State         *store.Writer
	History       *history.History
	Accounts      *accounts.Tracker
	Counter       *Counter // counts the verified complaints
	UserEstimator *UserEstimator
	Warnings      *health.Warnings
	Log           *slog.Logger
	// Logs returns the mail logs to search for the messages that users complain about.
	Logs func() []stream.Input
	// UserName resolves the logged name or UID of a local user whose programs send mail.
	UserName func(logged string) string
	// Submit passes the current totals of a client to the engine.
	Submit func(engine.Input)
}

// NewInbox returns an Inbox and restores the complaints from the state file.
func NewInbox(o InboxOptions) *Inbox {
	in := &Inbox{opts: o, wakeup: wake.New()}
	in.stats.Refused = map[string]uint64{}
	now := in.trustedNow()

	if saved := o.State.TakePersistedValue(complaintsKey); saved != nil {
		if err := o.Counter.Load(saved, now); err != nil {
			o.Log.Warn("cannot restore spam complaints from the state file; discarding them", "error", err)
		}
	}
	if saved := o.State.TakePersistedValue(userEstimatorKey); saved != nil {
		if err := o.UserEstimator.Load(saved); err != nil {
			o.Log.Warn("cannot restore the count of active users from the state file; starting a new count",
				"error", err)
		}
	}

	// Tell the engine about the restored complaints.
	for _, source := range o.Counter.Sources() {
		totals := o.Counter.Totals(source, now)
		o.Submit(in.engineInput(source.Addr(), &totals, totals.LastComplaintAt))
	}
	return in
}

// trustedNow returns the time by which complaints are dated and aged. It differs from the system clock only while that
// appears to be wrong.
func (in *Inbox) trustedNow() time.Time { return in.opts.Table.TrustedNow(time.Now()) }

// Complain serves `mxshieldctl complain`, which submits a spam complaint. caller stands in for the complaining user if
// the request names none.
func (in *Inbox) Complain(ctx context.Context, caller string, req control.Complaint) (control.ComplaintResult, error) {
	response, err := in.submit(ctx, caller, req)
	err = in.recordRejection(err)

	// Report success for an asynchronous complaint. The script that submitted it cannot act on an error, and the MTA
	// that runs the script might bounce the mail.
	if apiErr, ok := errors.AsType[*control.Error](err); ok && req.Later {
		return control.ComplaintResult{Words: apiErr.Text}, nil // Words is the message for the user
	}
	return response, err
}

// submit queues a complaint and, unless req.Later is set, waits for the result of its verification. A complaint that
// marks a message as not spam is not queued, but withdraws the user's earlier complaint.
func (in *Inbox) submit(
	ctx context.Context, caller string, req control.Complaint,
) (result control.ComplaintResult, err error) {
	pending, err := in.parseRequest(caller, req)
	if err != nil {
		return result, err
	}

	now := in.trustedNow()
	if !pending.IsFeedbackReport {
		source := in.opts.Block.SourceOf(pending.Client)
		if req.NotSpam || pending.NotSpam {
			return in.withdraw(source, pending.reporter, now), nil
		}
		if rejection := in.opts.Counter.Check(source, pending.reporter, now); rejection != nil {
			return result, rejection
		}
	}

	if err := in.enqueue(pending); err != nil {
		return result, err
	}

	const queued = "complaint queued; it will be counted if the message is found in the mail log"
	if req.Later {
		return control.ComplaintResult{Words: queued}, nil
	}
	select {
	case <-pending.done:
		return pending.response, pending.err
	case <-ctx.Done():
		return control.ComplaintResult{Words: queued + " (the search is still running)"}, nil
	}
}

// parseRequest determines which client and message a complaint is about.
func (in *Inbox) parseRequest(caller string, req control.Complaint) (*pendingComplaint, error) {
	name := cmp.Or(strings.ToLower(req.Reporter), caller)
	pending := &pendingComplaint{done: make(chan struct{}), reporter: in.reporterID(name)}

	if req.Address.IsValid() {
		if in.isInternal(req.Address) {
			return nil, rejectf(CauseLocalSender, hintCheckAccounts, "%s is one of your own IP addresses", req.Address)
		}
		pending.Complaint = &Complaint{Client: req.Address}
		pending.query = logsearch.Message{Client: req.Address, From: time.Now().Add(-addressLookback)}
		return pending, nil
	}

	isFromJunk := req.Reporter != "" // the script that runs on a move to Junk names the user
	complaint, err := Parse(req.Text, in.isInternal, isFromJunk)
	if err != nil {
		return nil, err
	}
	pending.Complaint = complaint
	pending.query = logQueryFor(complaint)
	return pending, nil
}

// logQueryFor returns the log query that finds the message that a complaint is about. The query covers the arrival
// times in the message, if it has any, but goes back at most maxMessageAge.
func logQueryFor(c *Complaint) logsearch.Message {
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

// reporterID returns the seeded hash that identifies a complaining user. The name cannot be recovered from the hash
// without the state file.
func (in *Inbox) reporterID(name string) uint64 {
	sum := sha256.Sum256(binary.BigEndian.AppendUint64([]byte(name), in.opts.State.Seed()))
	return binary.BigEndian.Uint64(sum[:])
}

// isInternal reports whether an IP address belongs to this host, its network, or another of the operator's mail
// servers. Those are the addresses that are never blocked.
func (in *Inbox) isInternal(addr netip.Addr) bool {
	host := netip.PrefixFrom(addr, addr.BitLen())
	return addr.IsLoopback() || in.opts.Table.Decide(host, time.Now()).Rule == block.RuleNever
}

// withdraw retracts a reporter's complaint about a source.
func (in *Inbox) withdraw(source netip.Prefix, reporter uint64, now time.Time) control.ComplaintResult {
	wasPending := in.withdrawPending(source, reporter)
	totals, wasCounted := in.opts.Counter.Withdraw(source, reporter, now)
	name := control.ShortPrefix(source)
	if !wasPending && !wasCounted {
		return control.ComplaintResult{
			Source: source,
			Words:  "this user has no complaint about " + name + " to withdraw",
		}
	}

	in.opts.Submit(in.engineInput(source.Addr(), &totals, now))
	return control.ComplaintResult{
		Source:    source,
		Reporters: totals.Reporters,
		Words:     "complaint about " + name + " withdrawn",
	}
}

// withdrawPending retracts complaints that have not been verified yet. A user may move a message to Junk by mistake and
// move it back immediately.
func (in *Inbox) withdrawPending(source netip.Prefix, reporter uint64) (found bool) {
	in.mu.Lock()
	defer in.mu.Unlock()

	for _, pending := range slices.Concat(in.queue, in.currentBatch) {
		isMatch := !pending.IsFeedbackReport && pending.reporter == reporter && source.Contains(pending.Client)
		if isMatch && !pending.withdrawn {
			pending.withdrawn = true
			found = true
		}
	}
	return found
}

func (in *Inbox) enqueue(pending *pendingComplaint) error {
	in.mu.Lock()
	defer in.mu.Unlock()

	if len(in.queue) >= maxPendingComplaints {
		return rejectf(CauseTooMany, "try again in a few minutes",
			"the queue is full (%d complaints)", maxPendingComplaints)
	}

	in.queue = append(in.queue, pending)
	in.wakeup.Notify()
	return nil
}

// recordRejection counts and logs a *RejectError, and converts it to the error for the API client. It returns any other
// error, and nil, unchanged.
func (in *Inbox) recordRejection(err error) error {
	rejection, ok := errors.AsType[*RejectError](err)
	if !ok {
		return err
	}

	in.mu.Lock()
	in.stats.Refused[string(rejection.Cause)]++
	in.mu.Unlock()
	if in.opts.Warnings.ShouldLog("complaint "+string(rejection.Cause), time.Minute, time.Now()) {
		in.opts.Log.Info("complaint not counted", "cause", rejection.Cause, "why", hint.Text(rejection))
	}

	status := http.StatusConflict
	if rejection.Cause == CauseNotMail {
		status = http.StatusBadRequest
	}
	return &control.Error{Status: status, Text: "complaint not counted: " + rejection.Text, Hint: rejection.Hint}
}

// Run verifies queued complaints until ctx is done. It may be called again after a panic.
func (in *Inbox) Run(ctx context.Context) {
	in.wakeup.Notify() // an earlier Run may have left complaints in the queue
	saveTicks := time.Tick(saveInterval)
	defer in.save()

	for {
		select {
		case <-ctx.Done():
			return
		case <-saveTicks:
			in.opts.Counter.Expire(in.trustedNow())
			in.save()
		case <-in.wakeup:
			in.verifyQueue(ctx)
		}
	}
}

func (in *Inbox) save() {
	if data, changed := in.opts.Counter.Save(); changed {
		in.opts.State.Put(complaintsKey, data)
	}
	if data, changed := in.opts.UserEstimator.Save(); changed {
		in.opts.State.Put(userEstimatorKey, data)
	}
}

// verifyQueue verifies batches of complaints until the queue is empty or ctx is done.
func (in *Inbox) verifyQueue(ctx context.Context) {
	for batch := in.nextBatch(); len(batch) > 0 && ctx.Err() == nil; batch = in.nextBatch() {
		start := time.Now()
		in.verifyBatch(ctx, batch)

		// Pause, so that searching takes at most a fifth of a CPU. A busy host writes gigabytes of log a day and
		// receives complaints every minute. Those that arrive during the pause share the next search.
		task.Sleep(ctx, 4*time.Since(start))
	}
}

// nextBatch dequeues the complaints for the next log search.
func (in *Inbox) nextBatch() []*pendingComplaint {
	in.mu.Lock()
	defer in.mu.Unlock()

	n := min(len(in.queue), maxBatchSize)
	in.currentBatch = in.queue[:n:n]
	in.queue = in.queue[n:]
	if len(in.queue) == 0 {
		in.queue = nil // releases the array
	}
	return in.currentBatch
}

// verifyBatch searches the log for the messages of a batch of complaints, and counts those that it finds. It completes
// each complaint with a response or an error, unless it queues the complaint again.
func (in *Inbox) verifyBatch(ctx context.Context, batch []*pendingComplaint) {
	handled := 0
	defer func() { // after a panic, fail the rest of the batch: a retry might panic again
		for _, pending := range batch[handled:] {
			pending.err = errInternal
			close(pending.done)
		}
	}()

	queries := make([]logsearch.Message, len(batch))
	for i, pending := range batch {
		queries[i] = pending.query
	}
	found := logsearch.FindMessages(ctx, in.opts.Logs(), queries)

	for i, pending := range batch {
		proof := &found.Evidence[i]
		switch {
		case proof.Found:
			response, err := in.handleLogged(pending, proof)
			pending.response = response
			in.complete(pending, err)
		case pending.Alternative != nil: // the report has a second interpretation, which a later batch tries
			if err := in.requeueAsFeedback(pending); err != nil {
				in.complete(pending, err)
			}
		default:
			in.complete(pending, notFoundError(pending.Complaint, &found))
		}
		handled++
	}
}

// complete ends the verification of a complaint, and wakes the request that waits for it. err is nil on success.
func (in *Inbox) complete(pending *pendingComplaint, err error) {
	pending.err = in.recordRejection(err)
	close(pending.done)
}

// handleLogged acts on a complaint whose message was found in the log.
func (in *Inbox) handleLogged(
	pending *pendingComplaint, proof *logsearch.MessageEvidence,
) (result control.ComplaintResult, err error) {
	switch {
	case pending.IsFeedbackReport:
		return in.handleFeedback(pending.Complaint, proof)
	case proof.Outbound:
		return result, rejectf(CauseLocalSender, hintCheckAccounts, "the message was sent by one of your own users")
	case pending.WasResent(proof.Sender):
		return result, rejectf(CauseMailingList, hintContactList,
			"the message was resent by a local mailing list or program; %s did not send it to this user",
			pending.Client)
	}
	return in.countVerifiedComplaint(pending)
}

var errInternal = &control.Error{
	Status: http.StatusInternalServerError,
	Text:   "cannot verify the complaint: internal error",
	Hint:   "try again, and see the agent's log for details",
}

// requeueAsFeedback queues a report again after the log did not confirm it as a complaint about incoming mail. This
// time it is verified as a provider's feedback about outgoing mail.
func (in *Inbox) requeueAsFeedback(pending *pendingComplaint) error {
	query := logQueryFor(pending.Alternative)
	in.mu.Lock()
	pending.Complaint = pending.Alternative
	pending.query = query
	in.mu.Unlock()
	return in.enqueue(pending)
}

// notFoundError explains why the log does not confirm a complaint.
func notFoundError(c *Complaint, found *logsearch.MessageResults) error {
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
			"the message arrived at %s, but the mail log is too large and was searched only back to %s", arrival, since)
	case isBeforeLog:
		return rejectf(CauseOlderThanLog, "keep logs longer by raising `rotate` in the logrotate config",
			"the message arrived at %s, but the mail log only goes back to %s", arrival, since)
	}

	remedy := ""
	if c.ReceivedBy != "" {
		remedy = fmt.Sprintf("the message was received by %.100q; "+
			"if that is another of your hosts, submit the complaint there", c.ReceivedBy)
	}
	return rejectf(CauseNotInLog, remedy, "the mail log has no accepted %s since %s", description, since)
}

// countVerifiedComplaint counts a complaint that the log has confirmed, and updates the source's score.
func (in *Inbox) countVerifiedComplaint(pending *pendingComplaint) (control.ComplaintResult, error) {
	now := time.Now()
	source := in.opts.Block.SourceOf(pending.Client)
	trustedNow := in.opts.Table.TrustedNow(now)
	totals, withdrawn, rejection := in.addUnlessWithdrawn(pending, source, trustedNow)
	if rejection != nil {
		return control.ComplaintResult{}, rejection
	}

	response := control.ComplaintResult{Source: source, Reporters: totals.Reporters}
	if withdrawn {
		response.Words = "the complaint was withdrawn"
		return response, nil
	}

	complaints := in.engineInput(pending.Client, &totals, now)
	complaints.IsNew = true
	in.opts.Submit(complaints)
	in.mu.Lock()
	in.stats.Counted++
	in.mu.Unlock()

	response.Blocked = in.opts.Table.Decide(source, now).Drop
	users := hint.Count(totals.Reporters, "user has", "users have")
	response.Words = fmt.Sprintf("%s complained about %s in the last 24 hours", users, control.ShortPrefix(source))
	switch {
	case response.Blocked:
		response.Words += "; the client is blocked"
	case complaints.IsTrusted:
		response.Words += "; complaints alone do not block this client, because " + in.exemptionReason(pending.Client)
	}
	return response, nil
}

// engineInput returns the engine's input for the complaints about a client. It takes a weight of MaxReporters to block
// a client. A host with few mailboxes requires fewer reporters than that, so the weight is scaled up accordingly.
func (in *Inbox) engineInput(client netip.Addr, totals *Totals, at time.Time) engine.Complaints {
	requiredReporters := in.opts.UserEstimator.RequiredReporters(in.trustedNow())
	return engine.Complaints{
		Client:    client,
		Reporters: totals.Reporters,
		Weight:    totals.Weight * MaxReporters / float64(requiredReporters),
		IsTrusted: in.exemptionReason(client) != "",
		Time:      at,
	}
}

// exemptionReason returns why complaints alone must not block a client, or "" if they may. Known senders, which have a
// history of legitimate mail with this host, are exempt. So are addresses in a network with many known senders, because
// newsletter services and large providers have many adjacent hosts, some of which connect for the first time each day.
func (in *Inbox) exemptionReason(client netip.Addr) string {
	if activity := in.opts.History.Activity(client, time.Now()); activity.IsKnownSender() {
		return "it is a known sender" + control.Parenthesize(activity.Reasons.String())
	}
	if n := in.opts.History.Senders.CountNeighbours(client, in.trustedNow()); n >= minKnownSendersToExemptNetwork {
		return fmt.Sprintf("its network has %d known senders", n)
	}
	return ""
}

// addUnlessWithdrawn adds a complaint to the Counter, unless the user retracted the complaint while it awaited
// verification.
func (in *Inbox) addUnlessWithdrawn(
	pending *pendingComplaint, source netip.Prefix, now time.Time,
) (totals Totals, withdrawn bool, err *RejectError) {
	in.mu.Lock()
	defer in.mu.Unlock()

	if pending.withdrawn {
		return in.opts.Counter.Totals(source, now), true, nil
	}
	totals, err = in.opts.Counter.Add(source, pending.reporter, now)
	return totals, false, err
}

// handleFeedback processes a provider's feedback loop report by opening an incident for the local account that sent the
// mail. It blocks nothing, because the report may be forged.
func (in *Inbox) handleFeedback(c *Complaint, proof *logsearch.MessageEvidence) (control.ComplaintResult, error) {
	switch {
	case c.NotSpam:
		const words = "the feedback loop report marks the message as not spam; no action taken"
		return control.ComplaintResult{Words: words}, nil
	case !proof.Outbound:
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
		Text:  "a feedback loop (ARF) report marked mail from this account as spam",
	})

	in.mu.Lock()
	in.stats.Reports++
	in.mu.Unlock()
	return control.ComplaintResult{
		Login: login,
		Words: fmt.Sprintf("the message was sent by %q; run `mxshieldctl accounts` for details", login),
	}, nil
}

// Status adds the complaint statistics to s.
func (in *Inbox) Status(s *control.Status, _ map[string]string) {
	in.mu.Lock()
	defer in.mu.Unlock()

	stats := in.stats
	stats.Sources = in.opts.Counter.Len()
	if stats.Sources == 0 && stats.Counted+stats.Reports == 0 && len(stats.Refused) == 0 {
		return
	}

	stats.Waiting = len(in.queue)
	stats.Refused = maps.Clone(stats.Refused)
	s.Complaints = &stats
}
