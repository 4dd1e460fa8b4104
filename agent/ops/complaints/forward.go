package complaints

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/task"
)

// This file forwards to the peers the complaints that this node's log does not confirm, and all withdrawals. A
// complaint waits here until one peer has accepted it, all have answered, or it expires.

const (
	// maxWaiting limits the complaints that wait for unreachable peers. Reports, which anybody can send, have a
	// separate limit of the same size.
	maxWaiting     = 2000
	reportLifetime = week // how long a report waits for a peer; a complaint waits for a day

	maxPerRequest = 200
	minRetryDelay = 20 * time.Millisecond
	maxRetryDelay = 5 * time.Second
)

// forward hands a complaint over to RunForwarding.
func (in *Inbox) forward(pending *pendingComplaint) {
	in.mu.Lock()
	defer in.mu.Unlock()

	pending.answeredBy = map[string]bool{}
	in.forwarded = append(in.forwarded, pending)
	in.forwardWakeup.Notify()
}

// RunForwarding sends complaints to the peers until ctx is done. It may be called again after a panic.
func (in *Inbox) RunForwarding(ctx context.Context) {
	delay := minRetryDelay
	for {
		var retry <-chan time.Time
		if in.forwardOnce(ctx) {
			retry = time.After(delay)
		}

		select {
		case <-ctx.Done():
			return
		case <-in.forwardWakeup:
			delay = minRetryDelay
			task.Sleep(ctx, delay) // lets a burst of complaints share a request
		case <-retry:
			delay = min(2*delay, maxRetryDelay)
		}
	}
}

// forwardOnce sends each peer the oldest complaints that it has not answered. It reports whether any remain.
func (in *Inbox) forwardOnce(ctx context.Context) bool {
	in.mu.Lock()
	list := slices.Clone(in.forwarded)
	in.mu.Unlock()

	replies := task.Map(in.peerNames(), func(peer string) reply {
		if unanswered := in.unansweredBy(peer, list); unanswered != nil {
			return in.ask(ctx, peer, peerRequest{Verify: unanswered})
		}
		return reply{peer: peer}
	})
	if ctx.Err() != nil {
		return false
	}

	var unreachable []string
	for _, r := range replies {
		if r.err != nil {
			unreachable = append(unreachable, r.err.Error())
		}
		for _, o := range r.Outcomes {
			if i := slices.IndexFunc(list, func(p *pendingComplaint) bool { return p.ID == o.ID }); i >= 0 {
				in.recordOutcome(list[i], r.peer, o)
				in.forwardWakeup.Notify() // the peer is ready for more
			}
		}
	}

	var remaining []*pendingComplaint
	counts := map[bool]int{} // by IsReport
	for _, pending := range list {
		if in.keepWaiting(pending, replies, counts[pending.IsReport] < maxWaiting) {
			remaining = append(remaining, pending)
			counts[pending.IsReport]++
		}
	}

	in.mu.Lock()
	defer in.mu.Unlock()
	in.forwarded = append(remaining, in.forwarded[len(list):]...)
	in.stats.Unreachable = unreachable
	return len(list) > 0
}

// unansweredBy returns the complaints for the next request to a peer.
func (in *Inbox) unansweredBy(peer string, list []*pendingComplaint) (unanswered []submission) {
	for _, pending := range list {
		if pending.answeredBy[peer] || pending.withdrawn.Load() {
			continue
		}

		// The envelope sender can contain the name of a user.
		s := pending.submission
		if s.hasComparableSender() {
			s.SenderHash = in.clusterHash(s.Sender)
		}
		s.Sender = ""

		unanswered = append(unanswered, s)
		if len(unanswered) == maxPerRequest {
			break
		}
	}
	return unanswered
}

// recordOutcome notes a peer's answer about a complaint.
func (in *Inbox) recordOutcome(pending *pendingComplaint, peer string, o outcome) {
	pending.answeredBy[peer] = true

	switch {
	case o.Rejection != nil:
		if pending.rejection != nil && o.Rejection.Cause.rank() > pending.rejection.Cause.rank() {
			pending.rejection = rejectf(o.Rejection.Cause, fmt.Sprintf("%.200s", o.Rejection.Hint),
				"on %s, %.500s", peer, o.Rejection.Text)
		}
	case o.LoginHash != 0:
		pending.rejection = nil
		pending.result = sentOnPeer(in.loginWithHash(o.LoginHash, pending.from), peer)

		// With --later, nobody reads the result.
		if in.opts.Warnings.ShouldLog("report for "+peer, time.Minute, time.Now()) {
			in.opts.Log.Info("a peer sent the reported message; run `mxshieldctl accounts` there", "peer", peer)
		}
	case o.Result.Words != "":
		pending.rejection = nil
		pending.result = o.Result
		pending.result.Words = "on " + peer + ", " + o.Result.Words
	}
}

// sentOnPeer returns the result of a report about a peer's account. login is empty if this node does not know the name.
func sentOnPeer(login, peer string) control.ComplaintResult {
	words := fmt.Sprintf("the message was sent by %q on %s; run `mxshieldctl accounts` there for details", login, peer)
	if login == "" {
		words = "the message was sent by an account on " + peer +
			"; to see its login, run `mxshieldctl accounts` there, or submit the report there"
	}
	return control.ComplaintResult{Login: login, Words: words}
}

// loginWithHash returns the name that has the given hash, or "". It tries the From address of the reported message and
// the accounts of this node.
func (in *Inbox) loginWithHash(hash uint64, from string) (login string) {
	matches := func(name string) bool {
		if in.clusterHash(name) == hash {
			login = name
		}
		return login == name
	}

	localPart, _, _ := strings.Cut(from, "@")
	matches(from)
	matches(localPart)
	if login == "" {
		in.opts.Accounts.LoginSources(matches)
	}
	return login
}

// keepWaiting reports whether a complaint must be forwarded again. Otherwise, it completes the complaint. If only
// unreachable peers are left, it tells the submitter so.
func (in *Inbox) keepWaiting(pending *pendingComplaint, replies []reply, hasRoom bool) bool {
	var missing []string
	isSearching := false
	for _, r := range replies {
		switch {
		case pending.answeredBy[r.peer]:
		case r.err != nil:
			missing = append(missing, r.err.Error())
		default:
			isSearching = true
		}
	}

	lifetime := day
	if pending.IsReport {
		lifetime = reportLifetime
	}

	var note string
	switch {
	case pending.withdrawn.Load():
		pending.rejection = nil
		pending.result.Words = wordsWithdrawn
	case !pending.needsPeers():
	case missing == nil && !isSearching:
		note = "; all peers were asked"
	case in.trustedNow().Sub(pending.At).Abs() > lifetime:
		note = couldNotAsk(missing) + "; it has expired from the queue"
	case isSearching:
		return true
	case !hasRoom:
		note = couldNotAsk(missing) + "; the queue is full"
	default:
		result := pending.result
		if pending.rejection != nil {
			result.Words = "complaint queued; no node has confirmed the message yet"
		}
		result.Words += couldNotAsk(missing) + "; the agent keeps trying"
		pending.answer(result, nil)
		return true
	}

	if pending.rejection != nil {
		pending.rejection.Text += note
	}
	in.complete(pending)
	return false
}
