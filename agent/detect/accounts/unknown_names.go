package accounts

import (
	"cmp"
	"encoding/binary"
	"hash/maphash"
	"slices"
	"strings"
	"time"
)

// This file remembers the failed logins under names that have not logged in on this node. Such a name may be a new
// user's, a bot's guess, or a password that was typed as a name. Only its hash is kept, in memory, in a table of fixed
// size.

const (
	maxFailingClients = 4096 // clients for which the names without an account are kept
	maxNamesPerClient = 32
)

// An unknownName is a name that has failed from a client, but has not logged in on this node.
type unknownName struct {
	hash        LoginHash
	inAnyDomain LoginHash // hash of the local part with its "@", if the name has a domain; see LoginKeys
	count, last uint32
}

// HashKey returns the hash under which the Tracker remembers a name that has only failed. In a cluster, it is the hash
// by which all nodes refer to that name.
func (tr *Tracker) HashKey(key string) (hash LoginHash) {
	if tr.hashLogin != nil {
		return tr.hashLogin(key)
	}
	binary.BigEndian.PutUint64(hash[:], maphash.String(tr.seed, key))
	return hash
}

// recordUnknownName records n failed logins under a name that has not logged in on this node.
func (tr *Tracker) recordUnknownName(name string, s source, n int, at uint32) {
	hash := tr.HashKey(name)
	list := tr.unknownNames.Touch(s, maxFailingClients)
	i := slices.IndexFunc(*list, func(f unknownName) bool { return f.hash == hash })
	if i < 0 {
		added := unknownName{hash: hash, inAnyDomain: hash}
		if local, _, hasDomain := strings.Cut(name, "@"); hasDomain {
			added.inAnyDomain = tr.HashKey(local + "@")
		}
		if len(*list) == maxNamesPerClient {
			*list = slices.Delete(*list, 0, 1)
		}
		i = len(*list)
		*list = append(*list, added)
	}
	(*list)[i].count += uint32(n)
	(*list)[i].last = max((*list)[i].last, at)
}

func (tr *Tracker) isRemembered(name unknownName, now uint32) bool {
	return isRecent(name.last, now, min(failureMemory, tr.retention))
}

// unknownNamesFrom returns the names that have recently failed from a client. The caller must hold the lock.
func (tr *Tracker) unknownNamesFrom(s source, now uint32) []unknownName {
	names := tr.unknownNames.Get(s)
	if names == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(*names), func(name unknownName) bool { return !tr.isRemembered(name, now) })
}

// sweepUnknownNames deletes the clients without a recent failure. The caller must hold the lock.
func (tr *Tracker) sweepUnknownNames(now uint32) {
	isRemembered := func(name unknownName) bool { return tr.isRemembered(name, now) }

	var expired []source
	for s, names := range tr.unknownNames.All() {
		if slices.ContainsFunc(*names, isRemembered) {
			break // the remaining clients have failed later
		}
		expired = append(expired, s)
	}
	for _, s := range expired {
		tr.unknownNames.Delete(s)
	}
}

// SourcesOfUnknownName returns the clients from which logins have recently failed under a name that had not logged in
// on this node. keys has the results of HashKey for the keys of that name. Clients that have tried few names come
// first, because they are the least likely to be bots.
func (tr *Tracker) SourcesOfUnknownName(keys []LoginHash, now time.Time) (list []LoginSource) {
	isWanted := func(name unknownName) bool {
		hasKey := slices.Contains(keys, name.hash) || slices.Contains(keys, name.inAnyDomain)
		return hasKey && tr.isRemembered(name, unixSeconds(now))
	}

	tr.mu.Lock()
	defer tr.mu.Unlock()

	var sources []source
	for s, names := range tr.unknownNames.All() {
		if slices.ContainsFunc(*names, isWanted) {
			sources = append(sources, s)
		}
	}
	slices.SortStableFunc(sources, func(a, b source) int {
		return cmp.Compare(len(*tr.unknownNames.Get(a)), len(*tr.unknownNames.Get(b)))
	})

	for _, s := range sources {
		list = append(list, LoginSource{Client: s.prefix(), Address: s.prefix()})
	}
	return list
}
