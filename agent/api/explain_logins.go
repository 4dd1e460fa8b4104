package api

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/cluster"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file adds to an explanation the accounts under which a client's logins have failed, and those that it may have
// entered. Only operators and the helpdesk may see them.

const (
	maxFailedLogins = 20 // accounts in each list of an explanation

	// A client that has tried minGuessedNames names without an account is guessing, whereas the devices of an office
	// fail under the names of its users. Such a client may have used a leaked password before its first failure, so
	// its logins are suspect from leakedPasswordPeriod earlier.
	minGuessedNames      = 5
	leakedPasswordPeriod = 24 * time.Hour
)

// addFailedLogins adds the accounts under which logins have failed from the client of why, here or on peers. It also
// adds those whose passwords the client may have found.
func (ex *Explainer) addFailedLogins(ctx context.Context, why *control.Why, onPeers []accounts.HashedFailure) {
	client := why.Prefix.Addr()
	now := time.Now()

	// The search takes too long to be done for every address.
	evidence := ex.opts.History.Standing(client, now).Evidence
	hasFailedHere := evidence.Counts[maillog.AuthFailure] > 0
	mayHaveFailures := hasFailedHere || why.Decision.Scope == block.ScopeAll || len(onPeers) > 0
	if isNetwork(&ex.opts.Block, why.Prefix) || !mayHaveFailures {
		return
	}

	trustedNow := ex.opts.Table.TrustedNow(now)
	failed := ex.opts.Logins.FailedLoginsFrom(client, onPeers, trustedNow)
	why.FailedLogins = failed[:min(len(failed), maxFailedLogins)]

	// The records of the accounts lack the failures under other names, and those on peers.
	var failures []time.Time
	if first := ex.opts.Logins.FirstFailureFrom(client, trustedNow); !first.IsZero() {
		failures = append(failures, first)
	}
	if hasFailedHere {
		failures = append(failures, evidence.First.Add(trustedNow.Sub(now)))
	}
	for _, f := range onPeers {
		if f.Client.Contains(client) {
			failures = append(failures, f.Last)
		}
	}
	if len(failures) == 0 {
		return
	}
	suspectSince := slices.MinFunc(failures, time.Time.Compare)

	// The unknown names are forgotten at a restart, whereas the evidence still has the number of all names.
	guessedNames := ex.opts.Logins.CountUnknownNames(client, onPeers, trustedNow)
	if guessedNames == 0 {
		guessedNames = evidence.LoginNames - len(failed)
	}
	if guessedNames >= minGuessedNames {
		suspectSince = suspectSince.Add(-leakedPasswordPeriod)
	}

	logins := ex.suspectLogins(ctx, client, suspectSince)
	why.LoginsAfterFailures = logins[:min(len(logins), maxFailedLogins)]
}

// suspectLogins returns the accounts that have logged in from a client on this node, and had not used its network on
// any node before the given time.
func (ex *Explainer) suspectLogins(ctx context.Context, client netip.Addr, since time.Time) []control.SuccessfulLogin {
	logins := ex.opts.Logins.NewLoginsFrom(client, since)
	if len(logins) == 0 {
		return nil
	}

	query := &cluster.EarlierLogins{Client: client, Before: since}
	for _, login := range logins[:min(len(logins), cluster.MaxRequestLogins)] {
		query.Names = append(query.Names, ex.opts.Logins.HashKey(login.Login))
	}

	// A peer ignores a request that has only Logins; see BlockRequest.IsZero.
	request := cluster.BlockRequest{Prefixes: []netip.Prefix{netip.PrefixFrom(client, client.BitLen())}, Logins: query}
	var earlier []accounts.LoginHash
	for _, reply := range ex.opts.Cluster.Ask(ctx, request) {
		earlier = append(earlier, reply.EarlierLogins...)
	}

	return slices.DeleteFunc(logins, func(login control.SuccessfulLogin) bool {
		return slices.Contains(earlier, ex.opts.Logins.HashKey(login.Login))
	})
}
