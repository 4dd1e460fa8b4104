package accounts

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

const (
	maxAnswer = 200 // accounts in one answer

	// A saved password, other than a person, fails for hours.
	savedTimes = 5
	savedSpan  = hour
)

// About returns what is known of a login. A login without a domain stands for those with one too. If login is empty, it returns the accounts
// that somebody should look at: those that are guessed, those with open cases, and those whose saved password fails.
func (b *Tracker) About(login string, now time.Time) control.Accounts {
	b.mu.Lock()
	defer b.mu.Unlock()
	at := unix(now)
	answer := control.Accounts{Now: now.UTC(), Days: int(b.keep / day), Known: b.people.known, Accounts: []control.Account{}}
	names := b.named(clean([]byte(login)))
	if login == "" {
		names = b.worthALook(at)
	}
	for _, name := range names[:min(len(names), maxAnswer)] {
		answer.Accounts = append(answer.Accounts, b.about(name, at))
	}
	return answer
}

// named returns the accounts and other names that a login stands for.
func (b *Tracker) named(login string) (names []string) {
	if login == "" {
		return nil
	}
	add := func(name string) {
		if !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	if a := b.people.find(login); a != nil {
		add(a.Name)
	} else if b.tallies.find(login) != nil {
		add(login)
	}
	for _, c := range b.cases {
		if c.Login == login {
			add(login)
		}
	}
	if strings.Contains(login, "@") {
		return names
	}
	first := len(names)
	for i := range b.people.shards {
		for name := range b.people.shards[i].of {
			if local, _, ok := strings.Cut(name, "@"); ok && local == login {
				add(name)
			}
		}
	}
	slices.Sort(names[first:])
	return names
}

// worthALook returns the accounts that somebody should look at, those first in which most has happened lately.
func (b *Tracker) worthALook(now uint32) (names []string) {
	last := map[string]uint32{}
	note := func(name string, at uint32) { last[name] = max(last[name], at) }
	for _, c := range b.cases {
		if !c.Done {
			note(c.Login, unix(c.Since))
		}
	}
	for name, t := range b.tallies.all() {
		if t.guess.on(now) {
			note(name, t.guess.Last)
		}
	}
	for i := range b.people.shards {
		for name, a := range b.people.shards[i].of {
			for _, f := range a.Failing {
				if f.saved() && within(f.Last, now, day) {
					note(name, f.Last)
				}
			}
		}
	}
	for name := range last {
		names = append(names, name)
	}
	slices.SortFunc(names, func(a, b string) int { return cmp.Or(cmp.Compare(last[b], last[a]), cmp.Compare(a, b)) })
	return names
}

// saved says whether it is a saved password that fails, and no person who mistypes.
func (f *failing) saved() bool {
	return f.Known && f.Times >= savedTimes && f.Last-f.Since >= savedSpan
}

// about describes an account, or a name that only fails.
func (b *Tracker) about(name string, now uint32) control.Account {
	x := control.Account{Login: name}
	a := b.people.find(name)
	if a != nil {
		x.Also, x.First, x.Last = slices.Clone(a.Also), when(a.First), when(a.Last)
		for _, p := range a.Places {
			x.Networks = append(x.Networks, control.AccountNetwork{
				Network: p.Source.networkPrefix(), First: when(p.First), Last: when(p.Last), Days: int(p.Days), Others: b.others(a, p.Source),
			})
		}
		for _, f := range a.Failing {
			x.Failures = append(x.Failures, control.AccountFailure{
				Source: f.Source.prefix(), Since: when(f.Since), Last: when(f.Last), Times: int(f.Times), Known: f.Known, Others: b.others(a, f.Source),
			})
		}
		slices.SortFunc(x.Networks, func(a, b control.AccountNetwork) int { return b.Last.Compare(a.Last) })
		slices.SortFunc(x.Failures, func(a, b control.AccountFailure) int { return b.Last.Compare(a.Last) })
	}
	x.Guessed = b.guessed(name, now)
	for _, c := range slices.Backward(b.cases) {
		if c.Login == name {
			c.Queue = slices.Clone(c.Queue)
			x.Cases = append(x.Cases, c)
		}
	}
	return x
}

// others returns how many other accounts log in from the network of a source.
func (b *Tracker) others(a *account, s source) int {
	n := b.people.networks[s.network()].accounts
	if p := a.place(s); p != nil && p.indexed && !p.Doubt {
		n--
	}
	return n
}

// guessed describes the guess at a password, nil if there is none.
func (b *Tracker) guessed(name string, now uint32) *control.AccountGuess {
	t := b.tallies.find(name)
	if t == nil || !t.guess.on(now) {
		return nil
	}
	_, members := b.members.count(b.markOf, name, now)
	return &control.AccountGuess{
		Since: when(t.guess.Since), Last: when(t.guess.Last), Sources: t.from(now), Failures: int(t.guess.Failures), Members: members,
	}
}

// Guessed returns the accounts whose password is guessed now, in the order of their names. Names that nobody has logged in to are not among
// them: they are guessed all the time, and nobody is in danger.
func (b *Tracker) Guessed(now time.Time) (list []control.Account) {
	b.mu.Lock()
	defer b.mu.Unlock()
	at := unix(now)
	for _, c := range b.tallies.accounts.Counters() {
		if c.Value.guess.on(at) {
			list = append(list, control.Account{Login: c.Key, Guessed: b.guessed(c.Key, at)})
		}
	}
	slices.SortFunc(list, func(a, b control.Account) int { return strings.Compare(a.Login, b.Login) })
	return list
}

// Cases returns the open cases of a kind that began after since, the oldest first.
func (b *Tracker) Cases(kind string, since time.Time) (list []control.AccountCase) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, c := range b.cases {
		if c.Kind == kind && !c.Done && c.Since.After(since) {
			list = append(list, c)
		}
	}
	return list
}
