package main

import (
	"net/netip"
	"slices"
	"time"
)

// replayBlock is a block in the JSON output of the replay command. Replay keeps reading the lines of a blocked host, so
// one host may have several blocks.
type replayBlock struct {
	Prefix   netip.Prefix  `json:"prefix"`
	Cause    string        `json:"cause"`
	Scope    string        `json:"scope"`
	At       time.Time     `json:"at"`
	Until    time.Time     `json:"until"`
	Evidence string        `json:"evidence"`
	Trials   []replayTrial `json:"trials"`
	Lifted   time.Time     `json:"lifted"` // zero unless a trial ended the block
}

// replayTrial is a period in which a blocked client may reach the mail server. If the client behaves well, it passes
// the trial, and the block is lifted.
type replayTrial struct {
	From  time.Time `json:"from"`
	Until time.Time `json:"until"` // time of its last log line

	// Client and Passed are set only in the block of a network, where a passed trial frees only that client.
	Client netip.Addr `json:"client"`
	Passed bool       `json:"passed"`
}

// end returns the time at which the block is lifted or expires.
func (b replayBlock) end() time.Time {
	if b.Lifted.IsZero() {
		return b.Until
	}
	return b.Lifted
}

// covers reports whether the block applies to connections from a to a login port or, if login is false, to port 25.
func (b replayBlock) covers(a netip.Addr, login bool) bool {
	return b.Prefix.Contains(a) && (b.Scope == "all" || !login)
}

// forClient returns the block as it applies to one source prefix. The trials of other clients in a blocked network are
// removed, and the block counts as lifted when this client passes a trial.
func (b replayBlock) forClient(source netip.Prefix) replayBlock {
	allTrials := b.Trials
	b.Trials = nil // b is a copy, so the caller's block does not change
	for _, t := range allTrials {
		if t.Client.IsValid() && !source.Contains(t.Client) {
			continue
		}
		b.Trials = append(b.Trials, t)
		if t.Passed && t.Until.Before(b.end()) {
			b.Lifted = t.Until
		}
	}
	return b
}

// hasSameEffect reports whether two blocks of one prefix admit the same connections.
func (b replayBlock) hasSameEffect(other replayBlock) bool {
	isSameTrial := func(x, y replayTrial) bool {
		return x.From.Equal(y.From) && x.Until.Equal(y.Until) && x.Client == y.Client && x.Passed == y.Passed
	}
	isSamePeriod := b.At.Equal(other.At) && b.end().Equal(other.end())
	return isSamePeriod && b.Scope == other.Scope && slices.EqualFunc(b.Trials, other.Trials, isSameTrial)
}
