package engine

import (
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// waitWithRetry is like wait, but the client retries after five minutes, which is before the end of any pause.
func (f *fixture) waitWithRetry(from string, d time.Duration) {
	f.t.Helper()
	const gap = 5 * time.Minute
	f.wait(gap)
	f.wantConnectionsAdmitted(from, 0)
	f.wait(d - gap)
}

func hasOffer(out Effects) bool { return len(out.Trials.Offers) > 0 && out.Trials.Offers[0].Count > 0 }

func (f *fixture) sendSYN(from string) Effects {
	return f.step(Attempt{Connection: smtpConnection(from, f.nextPort())})
}

func TestTrialNeedsRetry(t *testing.T) {
	for name, tt := range map[string]struct {
		gaps []int // minutes before each attempt
		want int   // index of the first attempt that gets an offer
	}{
		"soon after the block":      {[]int{90}, 0},
		"late after the block":      {[]int{91, 3}, 1},
		"slowest retry":             {[]int{300, 90}, 1},
		"too slow":                  {[]int{300, 91, 91}, -1},
		"retransmitted SYNs":        {[]int{300, 1, 1, 300, 2, 300, 1, 300, 1}, -1},
		"continuous attempts":       {[]int{300, 2, 2}, 2},
		"retry during the pause":    {[]int{5, 600}, 1},
		"second attempt is a retry": {[]int{1, 4, 600}, 2},
		"attempt during the attack": {[]int{1, 600}, -1},
		"four dropped attempts":     {[]int{300, 300, 300, 300, 300}, 4},
		"clock set back":            {[]int{600, -300, 5}, 2},
	} {
		for _, restarts := range []bool{false, true} {
			f := newFixture(t)
			f.repeatUntilBlocked(maillog.RelayDenied, client)

			got := slices.IndexFunc(tt.gaps, func(minutes int) bool {
				if restarts {
					f.restart()
				}
				f.wait(time.Duration(minutes) * time.Minute)
				return hasOffer(f.sendSYN(client))
			})
			if got != tt.want {
				t.Errorf("%s, restarts: %t: attempt %d gets the first offer, want %d", name, restarts, got, tt.want)
			}
		}
	}
}

func TestFilterReportsRetryDuringPause(t *testing.T) {
	f := newFixture(t)
	f.confirmListing(client)
	f.wait(time.Minute)

	if got := f.sendSYN(client).Trials.Offers[0].Duration; got != 3*time.Minute {
		t.Errorf("the filter reports no attempt for %v, want 3m", got)
	}
}

// A retry is used up by the start of a trial. An offer that the client has missed, or a connection in the trial,
// changes nothing.
func TestOnlyAnOffenceUsesUpARetry(t *testing.T) {
	f := newFixture(t)
	f.repeatUntilBlocked(maillog.RelayDenied, client)
	f.wait(time.Hour)
	f.sendSYN(client)

	for _, gap := range []time.Duration{5 * time.Hour, 10 * time.Minute, 5 * time.Hour} {
		f.wait(gap)
		f.wantConnectionsAdmitted(client, 2)
		f.logEvent(maillog.Greylisted, client)
		f.disconnect()
	}

	f.logEvent(maillog.RelayDenied, client)
	f.wait(5 * time.Hour)
	f.wantConnectionsAdmitted(client, 0)
}

// blockNamed logs offences with the client's verified name until it is blocked.
func (f *fixture) blockNamed(kind maillog.Kind) {
	for !f.isBlocked(client) {
		event := maillog.Event{Kind: kind, Source: addr(client), Time: f.now, Count: 1, User: f.newName()}
		event.HasVerifiedName = true
		f.step(Event{&event})
	}
}

func TestLoggedNameReplacesRetryOnAllNodes(t *testing.T) {
	for kind, want := range map[maillog.Kind]bool{maillog.UnknownRecipient: true, maillog.AuthFailure: false} {
		origin := newFixture(t)
		origin.blockNamed(kind)
		peer := newNamedFixture(t, "mx2")
		peer.pull(origin)
		origin.restart()

		for _, f := range []*fixture{origin, peer} {
			f.wait(day / 2)
			if got := hasOffer(f.sendSYN(client)); got != want {
				t.Errorf("%v on %s: the first attempt gets an offer: %t, want %t", kind, f.opts.Node, got, want)
			}
		}
	}
}

func TestNameDoesNotReplaceRetryOfListedClient(t *testing.T) {
	f := newFixture(t)
	f.logRejection(maillog.Event{HasVerifiedName: true})
	f.confirmListing(client)
	f.wait(listingPause)

	if out := f.sendSYN(client); hasOffer(out) || len(out.PTRQueries) > 0 {
		t.Errorf("the first attempt has the effects %+v, want neither an offer nor a lookup", out)
	}
}

func TestNameInDNSReplacesRetryInBlockedNetwork(t *testing.T) {
	for _, state := range []resolve.State{resolve.StateVerified, resolve.StateNone, resolve.StateTemporary} {
		f := newFixture(t)
		f.applyEntry(block.Entry{
			Prefix: prefix("198.18.0.0/24"),
			Kind:   block.Block,
			Cause:  block.Dictionary,
			Scope:  block.ScopeMX,
			Until:  f.now.Add(day),
		})
		f.wait(5 * time.Hour)

		queries := slices.Concat(f.sendSYN(client).PTRQueries, f.sendSYN("198.18.0.2").PTRQueries)
		if len(queries) != 1 {
			t.Fatalf("two simultaneous attempts cause %d lookups, want 1", len(queries))
		}
		got := hasOffer(f.step(PTRResult{queries[0], state}))
		if want := state == resolve.StateVerified; got != want {
			t.Errorf("after a lookup with the result %v, the client gets an offer: %t, want %t", state, got, want)
		}
	}
}

func TestSenderIsToldOnlyOfTrialsThatMailCanPass(t *testing.T) {
	for _, tt := range []struct {
		past, offence maillog.Kind
		want          time.Duration // 0 if there is no such trial
	}{
		{maillog.Other, maillog.RelayDenied, firstPause},
		{maillog.Delivered, maillog.RelayDenied, firstPause},
		{maillog.Other, maillog.Trap, 0},
		{maillog.Other, maillog.AuthFailure, 0},
	} {
		f := newTrialFixture(t, tt.past, tt.offence)
		p := f.probation()
		if got := max(0, p.NextMailTrial().Sub(p.Since)); got != tt.want {
			t.Errorf("after %v and %v, the trial is announced after %v, want %v", tt.past, tt.offence, got, tt.want)
		}
	}
}

func TestFloodCountsAsOneRetry(t *testing.T) {
	f := newFixture(t)
	f.confirmListing(client)
	f.wait(2 * time.Hour)
	f.step(AttemptsMissed{})

	for _, want := range []int{2, 0} {
		f.wait(4 * time.Hour)
		f.wantConnectionsAdmitted(client, want)
		f.logEvent(maillog.DNSBLReject, client)
		f.disconnect()
	}
}

func TestNameIsLookedUpOnlyForDroppedSYNThatNeedsRetry(t *testing.T) {
	for name, tt := range map[string]struct {
		after       time.Duration
		isOpen      bool
		wantLookups int
	}{
		"during the pause":      {after: time.Minute},
		"retry":                 {after: firstPause},
		"late":                  {after: day / 2, wantLookups: 1},
		"late, open connection": {after: day / 2, isOpen: true},
	} {
		f := newFixture(t)
		f.repeatUntilBlocked(maillog.RelayDenied, client)
		f.wait(tt.after)

		out := f.step(Attempt{Connection: smtpConnection(client, 1), IsOpen: tt.isOpen})
		if got := len(out.PTRQueries); got != tt.wantLookups {
			t.Errorf("%s: the attempt causes %d lookups, want %d", name, got, tt.wantLookups)
		}
	}
}

func TestStalledMailServerNeedsNoRetry(t *testing.T) {
	f := newFixture(t)
	f.addBlockBy("mx1", block.Entry{Cause: block.Flood})
	f.wait(day / 2)

	if !hasOffer(f.step(Attempt{Connection: smtpConnection(client, 1), HasServerName: true})) {
		t.Error("the first attempt gets no offer, want one")
	}
}

func TestAttemptAfter20HoursIsARetry(t *testing.T) {
	for silence, want := range map[time.Duration]bool{19 * time.Hour: false, 20 * time.Hour: true} {
		f := newFixture(t)
		f.confirmListing(client)
		f.wait(5 * time.Hour)
		f.sendSYN(client)

		f.wait(silence)
		isDue := f.IsTrialDue(addr(client), f.now)
		if got := hasOffer(f.sendSYN(client)); got != want || isDue != want {
			t.Errorf("after %v, a trial is due: %t, and offered: %t; want %t", silence, isDue, got, want)
		}
	}
}
