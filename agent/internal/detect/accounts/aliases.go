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
func (t *aliasDetector) observeLogin(p *accountSet, a *account, s source, at uint32) {
	last := &t.lastLogins[(s^s>>16)%source(len(t.lastLogins))]
	was := *last
	*last = lastLogin{s, at, a.Name}
	if was.source != s || was.name == a.Name || max(at, was.unixTime)-min(at, was.unixTime) > maxAliasLoginGap || p.accountsPerSource[s] > 2 {
		return
	}
	x := namePair{a.Name, was.name}
	if len(x.shortName) > len(x.longName) {
		x.shortName, x.longName = x.longName, x.shortName
	}
	if local, _, ok := strings.Cut(x.longName, "@"); !ok || local != x.shortName {
		return
	}
	if then, seen := t.candidates[x]; !seen || then == at/day {
		if t.candidates == nil || len(t.candidates) >= maxAliasCandidates {
			t.candidates = map[namePair]uint32{}
		}
		t.candidates[x] = at / day
		return
	}
	delete(t.candidates, x)
	*last = lastLogin{s, at, x.longName}
	p.mergeAccounts(x.shortName, x.longName)
}

// mergeAccounts merges two accounts that belong to one user. The short name, such as "anna", becomes an alias of the
// long name, such as "anna@example.org".
func (p *accountSet) mergeAccounts(short, long string) {
	from, to := p.find(short), p.find(long)
	if from == nil || to == nil || from == to {
		return
	}
	p.remove(from)
	p.remove(to)
	to.Aliases = append(append(to.Aliases, from.Name), from.Aliases...)
	to.FirstLogin = min(from.FirstLogin, to.FirstLogin)
	to.LastLogin = max(from.LastLogin, to.LastLogin)
	for _, x := range from.Networks {
		if y := to.findNetwork(x.Source); y == nil {
			to.Networks = append(to.Networks, x)
		} else {
			y.FirstLogin = min(x.FirstLogin, y.FirstLogin)
			y.LastLogin = max(x.LastLogin, y.LastLogin)
			y.ActiveDays = max(x.ActiveDays, y.ActiveDays)
		}
	}
	to.EvictedNetworks = cmp.Or(to.EvictedNetworks, from.EvictedNetworks)
	newest := func(a, b uint32) int { return int(int64(b) - int64(a)) }
	slices.SortFunc(to.Networks, func(x, y loginNetwork) int { return newest(x.LastLogin, y.LastLogin) })
	to.Networks = to.Networks[:min(len(to.Networks), maxLoginNetworks)]
	to.FailingNetworks = append(to.FailingNetworks, from.FailingNetworks...)
	slices.SortFunc(to.FailingNetworks, func(x, y failingNetwork) int { return newest(x.LastFailure, y.LastFailure) })
	to.FailingNetworks = to.FailingNetworks[:min(len(to.FailingNetworks), maxFailingNetworks)]
	p.add(to)
}
