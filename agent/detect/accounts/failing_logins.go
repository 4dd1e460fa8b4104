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

const (
	// failureMemory is how long a failed login is reported, which is the longest duration of an automatic block.
	failureMemory = 7 * day

	maxFailingClients = 4096 // clients for which the names without an account are kept
	maxNamesPerClient = 32
)

// A HashedFailure counts the failed logins of one client under one name.
type HashedFailure struct {
	Client netip.Prefix `json:"client"`
	Hash   LoginHash    `json:"hash"`
	Count  int          `json:"count"`
	Last   time.Time    `json:"last"`
}

// recordUnknownName records failed logins under a name that has not logged in on this node, for the peers.
func (tr *Tracker) recordUnknownName(name string, s source, n int, at uint32) {
	if tr.hashLogin == nil {
		return
	}

	hash := tr.hashLogin(name)
	list := tr.unknownNames.Touch(s, maxFailingClients)
	i := slices.IndexFunc(*list, func(f unknownName) bool { return f.hash == hash })
	if i < 0 {
		*list = append((*list)[max(0, len(*list)+1-maxNamesPerClient):], unknownName{hash: hash})
		i = len(*list) - 1
	}
	(*list)[i].count += uint32(n)
	(*list)[i].last = at
}

// An unknownName is a name that has failed from a client, but has not logged in on this node.
type unknownName struct {
	hash        LoginHash
	count, last uint32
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
	add := func(hash LoginHash, count, last uint32) {
		list = append(list, HashedFailure{Client: s.prefix(), Hash: hash, Count: int(count), Last: timeFromUnix(last)})
	}
	tr.eachFailure(unixSeconds(now), func(a *account, f *failingClient) {
		if f.Source == s {
			add(tr.hashLogin(a.Name), f.Count, f.LastFailure)
		}
	})
	if names := tr.unknownNames.Get(s); names != nil {
		for _, name := range *names {
			if isRecent(name.last, unixSeconds(now), min(failureMemory, tr.retention)) {
				add(name.hash, name.count, name.last)
			}
		}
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

// LoginsAfterFailures returns the accounts that have logged in from a client since its first recent failed login, and
// were new to its network, newest first. Their passwords may have been guessed. failures has the times of further
// failed logins.
func (tr *Tracker) LoginsAfterFailures(
	client netip.Addr, failures []time.Time, now time.Time,
) []control.SuccessfulLogin {
	tr.mu.Lock()
	defer tr.mu.Unlock()

	s := sourceOf(client)
	since := uint32(maxUnixSeconds)
	for _, at := range failures {
		since = min(since, unixSeconds(at))
	}
	tr.eachFailure(unixSeconds(now), func(_ *account, f *failingClient) {
		if f.Source == s {
			since = min(since, f.FirstFailure)
		}
	})

	var list []control.SuccessfulLogin
	for i := range tr.accounts.shards {
		for _, a := range tr.accounts.shards[i].accounts {
			if n := a.findNetwork(s); n != nil && n.Source == s && n.FirstLogin >= since {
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
