package accounts

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// This file finds the accounts that an attacking client may have entered: those that were new to its network when it
// attacked.

// FirstFailureFrom returns the time of the first recent failed login to an account from a client, or the zero time.
func (tr *Tracker) FirstFailureFrom(client netip.Addr, now time.Time) (first time.Time) {
	tr.mu.Lock()
	defer tr.mu.Unlock()

	s := sourceOf(client)
	tr.eachFailure(unixSeconds(now), func(_ *account, f *failingClient) {
		at := timeFromUnix(f.FirstFailure)
		if f.Source == s && (first.IsZero() || at.Before(first)) {
			first = at
		}
	})
	return first
}

// CountUnknownNames returns the number of names that have recently failed from a client, on this node or according to
// onPeers, and that no node knows as an account.
func (tr *Tracker) CountUnknownNames(client netip.Addr, onPeers []HashedFailure, now time.Time) int {
	s := sourceOf(client)
	unknown := map[LoginHash]bool{}

	tr.mu.Lock()
	for _, name := range tr.unknownNamesFrom(s, unixSeconds(now)) {
		unknown[name.hash] = true
	}
	tr.mu.Unlock()

	for _, f := range onPeers {
		if f.NoAccount && f.Client == s.prefix() {
			unknown[f.Hash] = true
		}
	}
	for _, f := range onPeers {
		if !f.NoAccount {
			delete(unknown, f.Hash)
		}
	}

	for i := 0; i < numShards && len(unknown) > 0; i++ {
		for _, name := range tr.namesInShard(i) { // the hashes are computed without the lock
			delete(unknown, tr.HashKey(name))
		}
	}
	return len(unknown)
}

// NewLoginsFrom returns the accounts that have logged in from a client, and had not used its network before the given
// time. The newest come first.
func (tr *Tracker) NewLoginsFrom(client netip.Addr, since time.Time) (list []control.SuccessfulLogin) {
	tr.mu.Lock()
	defer tr.mu.Unlock()

	s := sourceOf(client)
	for i := range tr.accounts.shards {
		for _, a := range tr.accounts.shards[i].accounts {
			if n := a.findNetwork(s); n != nil && n.Source == s && n.FirstLogin >= unixSeconds(since) {
				first, last := timeFromUnix(n.FirstLogin), timeFromUnix(n.LastLogin)
				list = append(list, control.SuccessfulLogin{Login: a.Name, First: first, Last: last})
			}
		}
	}

	slices.SortFunc(list, func(a, b control.SuccessfulLogin) int {
		return cmp.Or(b.First.Compare(a.First), cmp.Compare(a.Login, b.Login))
	})
	return list
}

// LoggedInBefore returns those of the hashed names that had logged in from the network of a client before the given
// time.
func (tr *Tracker) LoggedInBefore(client netip.Addr, names []LoginHash, before time.Time) (found []LoginHash) {
	tr.mu.Lock()
	var earlier []string
	for i := range tr.accounts.shards {
		for _, a := range tr.accounts.shards[i].accounts {
			if n := a.findNetwork(sourceOf(client)); n != nil && n.FirstLogin < unixSeconds(before) {
				earlier = append(earlier, a.Name)
				earlier = append(earlier, a.Aliases...)
			}
		}
	}
	tr.mu.Unlock()

	for _, name := range earlier {
		if hash := tr.HashKey(name); slices.Contains(names, hash) {
			found = append(found, hash)
		}
	}
	return found
}
