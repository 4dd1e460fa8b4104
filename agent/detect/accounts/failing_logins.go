package accounts

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// This file finds the accounts under which logins fail from a client, such as the mailbox of a scanner that gets an
// office blocked. It returns only names that have logged in on this node, because any other name may be a password.
//
// An account may log in on one node of a cluster and fail on another. That node reports the keyed hashes of the names,
// and this node recognizes its own accounts among them.

// failureMemory is how long a failed login is reported, which is the longest duration of an automatic block.
const failureMemory = 7 * day

// A HashedFailure counts the failed logins of one client under one name.
type HashedFailure struct {
	Client netip.Prefix `json:"client"`
	Hash   LoginHash    `json:"hash"`
	Count  int          `json:"count"`
	Last   time.Time    `json:"last"`
	// NoAccount is set if the name has not logged in on the reporting node.
	NoAccount bool `json:"no_account,omitempty"`
}

// eachFailure calls visit for the recent failures of all accounts. The caller must hold the lock.
func (tr *Tracker) eachFailure(now uint32, visit func(*account, *failingClient)) {
	for i := range tr.accounts.shards {
		for _, a := range tr.accounts.shards[i].accounts {
			for j := range a.FailingClients {
				if f := &a.FailingClients[j]; isRecent(f.LastFailure, now, failureMemory) {
					visit(a, f)
				}
			}
		}
	}
}

// HashedFailuresFrom returns the recent failed logins of a client for a peer, whether or not their names are accounts.
func (tr *Tracker) HashedFailuresFrom(client netip.Addr, now time.Time) (list []HashedFailure) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	if tr.hashLogin == nil {
		return nil
	}

	s := sourceOf(client)
	newFailure := func(hash LoginHash, count, last uint32) HashedFailure {
		return HashedFailure{Client: s.prefix(), Hash: hash, Count: int(count), Last: timeFromUnix(last)}
	}
	tr.eachFailure(unixSeconds(now), func(a *account, f *failingClient) {
		if f.Source == s {
			list = append(list, newFailure(tr.hashLogin(a.Name), f.Count, f.LastFailure))
		}
	})
	for _, name := range tr.unknownNamesFrom(s, unixSeconds(now)) {
		failure := newFailure(name.hash, name.count, name.last)
		failure.NoAccount = true
		list = append(list, failure)
	}

	slices.SortFunc(list, func(a, b HashedFailure) int { return b.Count - a.Count })
	return list
}

// FailedLoginsFrom returns the accounts under which logins have recently failed from a client, on this node or
// according to onPeers. Those with the most failures come first.
func (tr *Tracker) FailedLoginsFrom(client netip.Addr, onPeers []HashedFailure, now time.Time) []control.FailedLogin {
	s := sourceOf(client)
	byLogin := map[string]control.FailedLogin{}
	add := func(login string, count int, last time.Time) {
		sum := byLogin[login]
		if last.After(sum.Last) {
			sum.Last = last
		}
		byLogin[login] = control.FailedLogin{Login: login, Count: sum.Count + count, Last: sum.Last}
	}

	tr.mu.Lock()
	tr.eachFailure(unixSeconds(now), func(a *account, f *failingClient) {
		if f.Source == s {
			add(a.Name, int(f.Count), timeFromUnix(f.LastFailure))
		}
	})
	tr.mu.Unlock()

	byHash := map[LoginHash][]HashedFailure{}
	for _, f := range onPeers {
		if f.Client == s.prefix() {
			byHash[f.Hash] = append(byHash[f.Hash], f)
		}
	}
	for i := 0; i < numShards && len(byHash) > 0; i++ {
		for _, name := range tr.namesInShard(i) { // the hashes are computed without the lock
			for _, f := range byHash[tr.hashLogin(name)] {
				add(name, f.Count, f.Last)
			}
		}
	}

	return slices.SortedFunc(maps.Values(byLogin), func(a, b control.FailedLogin) int {
		return cmp.Or(b.Count-a.Count, cmp.Compare(a.Login, b.Login))
	})
}

// FailingNearUsers returns the accounts with recent failed logins from networks that users log in from, by client.
func (tr *Tracker) FailingNearUsers(now time.Time) map[netip.Prefix][]string {
	tr.mu.Lock()
	defer tr.mu.Unlock()

	byClient := map[netip.Prefix][]string{}
	tr.eachFailure(unixSeconds(now), func(a *account, f *failingClient) {
		if f.HasLogins {
			byClient[f.Source.prefix()] = append(byClient[f.Source.prefix()], a.Name)
		}
	})
	return byClient
}
