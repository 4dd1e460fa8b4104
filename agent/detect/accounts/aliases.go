package accounts

import (
	"cmp"
	"slices"
	"strings"
)

// An aliasDetector finds accounts with two names, such as "anna" for SMTP and "anna@example.org" for IMAP. Two names
// are merged if both log in from one source at the same moment on two different days, and no other account logs in from
// that source. Similar names alone prove nothing: "info" and "info@example.org" may be different users.
type aliasDetector struct {
	lastLogins [1024]lastLogin     // latest logins, indexed by a hash of the source
	candidates map[namePair]uint32 // day on which each pair of names logged in together
}

type lastLogin struct {
	source   source
	unixTime uint32
	name     string
}

type namePair struct{ shortName, longName string }

const maxAliasCandidates = 4096

// observeLogin records a successful login and merges two accounts once they prove to be aliases.
func (d *aliasDetector) observeLogin(accounts *accountSet, a *account, s source, at uint32) {
	slot := (s ^ s>>16) % source(len(d.lastLogins)) // a collision only loses one observation
	last := &d.lastLogins[slot]
	previous := *last
	*last = lastLogin{s, at, a.Name}

	gap := max(at, previous.unixTime) - min(at, previous.unixTime)
	isSameClient := previous.source == s && gap <= maxAliasLoginGap
	hasOtherAccounts := accounts.accountsPerSource[s] > 2 // more than the two names that are compared
	if !isSameClient || previous.name == a.Name || hasOtherAccounts {
		return
	}

	// The longer name must be the shorter one with a domain.
	pair := namePair{a.Name, previous.name}
	if len(pair.shortName) > len(pair.longName) {
		pair.shortName, pair.longName = pair.longName, pair.shortName
	}
	if local, _, ok := strings.Cut(pair.longName, "@"); !ok || local != pair.shortName {
		return
	}

	// On the first day, the pair only becomes a candidate.
	if firstDay, seen := d.candidates[pair]; !seen || firstDay == at/day {
		if d.candidates == nil || len(d.candidates) >= maxAliasCandidates {
			d.candidates = map[namePair]uint32{}
		}
		d.candidates[pair] = at / day
		return
	}

	delete(d.candidates, pair)
	last.name = pair.longName // the name of the merged account
	accounts.mergeAccounts(pair.shortName, pair.longName)
}

// mergeAccounts merges two accounts that belong to one user. The short name, such as "anna", becomes an alias of the
// long name, such as "anna@example.org".
func (set *accountSet) mergeAccounts(short, long string) {
	from, to := set.find(short), set.find(long)
	if from == nil || to == nil || from == to {
		return
	}

	set.remove(from)
	set.remove(to)
	to.Aliases = append(to.Aliases, from.Name)
	to.Aliases = append(to.Aliases, from.Aliases...)
	to.FirstLogin = min(from.FirstLogin, to.FirstLogin)
	to.LastLogin = max(from.LastLogin, to.LastLogin)

	for _, network := range from.Networks {
		if existing := to.findNetwork(network.Source); existing == nil {
			to.Networks = append(to.Networks, network)
		} else {
			existing.FirstLogin = min(network.FirstLogin, existing.FirstLogin)
			existing.LastLogin = max(network.LastLogin, existing.LastLogin)
			existing.ActiveDays = max(network.ActiveDays, existing.ActiveDays)
		}
	}
	if to.EvictedNetworks == nil {
		to.EvictedNetworks = from.EvictedNetworks
		to.EvictedFirstLogin = from.EvictedFirstLogin
	}

	// Keep the most recent records that fit.
	slices.SortFunc(to.Networks, func(a, b loginNetwork) int { return cmp.Compare(b.LastLogin, a.LastLogin) })
	to.Networks = to.Networks[:min(len(to.Networks), maxLoginNetworks)]

	to.FailingClients = append(to.FailingClients, from.FailingClients...)
	slices.SortFunc(to.FailingClients, func(a, b failingClient) int {
		return cmp.Compare(b.LastFailure, a.LastFailure)
	})
	to.FailingClients = to.FailingClients[:min(len(to.FailingClients), maxFailureRecords)]

	set.add(to)
}
