package engine

import (
	"encoding/json"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// A deferredVerdict is a proposed block that waits for more facts about its client. There are two reasons to wait:
//
//   - The allowlist has domain names, so the client's PTR record is needed. The engine asks its driver with a PTRQuery,
//     and continues at the PTRResult. The verdict is saved in the state file, because its log lines are not read again.
//   - Peers may have accepted mail from the client, which would lower its score. The engine waits up to replyTimeout,
//     and the driver then sends a PeerScore, for which the client is evaluated again.
type deferredVerdict struct {
	// Verdict is nil during the wait for peers, because their scores lead to a new verdict.
	Verdict *score.Verdict `json:"verdict"`
	Client  netip.Addr     `json:"source"`

	deadline time.Time // end of the wait for peers
}

type deferredVerdicts struct {
	byPrefix map[netip.Prefix]deferredVerdict
	unsaved  bool // the verdicts that wait for a PTR lookup have changed since SaveDeferred
}

// deferForPeers reports whether a verdict must wait for the scores of peers, and if so records it. Peers share no
// scores for networks or for brute force.
func (e *Engine) deferForPeers(v *score.Verdict, client netip.Addr) bool {
	mayBeShared := v.Prefix == v.Source && v.Cause != block.AuthBrute && e.SharesScoreOf(client)
	if !e.peers.anyAlive || !mayBeShared {
		return false
	}

	deadline := e.peers.startWait(client, e.at.Now)
	if !e.at.Now.Before(deadline) {
		return false // the peers have had their time to reply about this client
	}

	if _, isWaiting := e.deferred.byPrefix[v.Prefix]; !isWaiting {
		e.deferred.byPrefix[v.Prefix] = deferredVerdict{Client: client, deadline: deadline}
		e.out.AwaitsPeers = true
	}
	return true
}

// DueVerdicts removes and returns the clients whose wait for peers has ended; the driver must send a PeerScore for
// each. It also returns the time until the next wait ends, or 0 if there is none.
func (e *Engine) DueVerdicts(now time.Time) (clients []netip.Addr, next time.Duration) {
	e.mu.Lock()
	defer e.mu.Unlock()

	for prefix, d := range e.deferred.byPrefix {
		left := d.deadline.Sub(now)
		switch {
		case d.Verdict != nil: // it waits for a PTR lookup
		case left <= 0 || left > replyTimeout: // the wait is over, or the clock was set back
			delete(e.deferred.byPrefix, prefix)
			clients = append(clients, d.Client)
		case next == 0 || left < next:
			next = left
		}
	}
	return clients, next
}

// A PTRQuery asks the driver to pass the PTR names of Client to the DNS-based allowlist before Prefix is blocked.
type PTRQuery struct {
	Prefix netip.Prefix
	Client netip.Addr

	attempt *Attempt // it is answered again if Client has a name
}

// IsForAllowance reports whether the State of the result may decide on a firewall.
func (q PTRQuery) IsForAllowance() bool { return !q.Prefix.IsValid() && q.attempt == nil }

// deferForPTR records that a verdict waits for the PTR lookup of its client, and asks the driver for that lookup.
func (e *Engine) deferForPTR(v *score.Verdict, client netip.Addr) {
	if e.deferred.byPrefix[v.Prefix].Verdict != nil {
		return // the lookup is already running
	}

	waiting := *v
	summary := v.Evidence.Summary()
	waiting.Evidence.SavedSummary = []byte(summary.Encode())

	e.deferred.byPrefix[v.Prefix] = deferredVerdict{Verdict: &waiting, Client: client}
	e.deferred.unsaved = true
	e.out.PTRQueries = append(e.out.PTRQueries, PTRQuery{Prefix: v.Prefix, Client: client})
}

// PTRResult is the input for a PTRQuery that has ended, with or without an answer.
type PTRResult struct {
	PTRQuery
	State resolve.State
}

func (in PTRResult) apply(e *Engine) {
	if in.State == resolve.StateVerified {
		e.recordVerifiedName(in.Client, e.at.Trusted())
		if in.attempt != nil {
			in.attempt.apply(e)
		}
	}
	if in.IsForAllowance() {
		e.finishLookup(in.Client, in.State)
		return
	}

	d := e.deferred.byPrefix[in.Prefix]
	if d.Verdict == nil {
		return
	}

	delete(e.deferred.byPrefix, in.Prefix)
	e.deferred.unsaved = true
	e.decide(d.Verdict, d.Client, neverWait)
}

// SaveDeferred encodes the verdicts that wait for a PTR lookup. It returns false if they have not changed.
func (e *Engine) SaveDeferred() ([]byte, bool) {
	e.mu.Lock()
	defer e.mu.Unlock()

	if !e.deferred.unsaved {
		return nil, false
	}
	e.deferred.unsaved = false

	list := SavedVerdicts{}
	for _, d := range e.deferred.byPrefix {
		if d.Verdict != nil {
			list = append(list, d)
		}
	}
	b, err := json.Marshal(list)
	return b, err == nil
}

// SavedVerdicts is the input for the verdicts that SaveDeferred encoded as JSON in the previous agent process.
type SavedVerdicts []deferredVerdict

func (in SavedVerdicts) apply(e *Engine) {
	e.deferred.unsaved = true
	for _, d := range in {
		if d.isValid() && d.Verdict.Until.After(e.at.Now) {
			e.decide(d.Verdict, d.Client, mayWaitForPTR)
		}
	}
}

// isValid reports whether a verdict from the state file is complete, and could have come from the engine.
func (d *deferredVerdict) isValid() bool {
	v := d.Verdict
	if v == nil || v.Cause == block.Manual {
		return false
	}
	return d.Client.IsValid() && v.Prefix.IsValid() && v.Source.IsValid()
}
