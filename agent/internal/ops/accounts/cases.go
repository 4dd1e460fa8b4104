package accounts

import (
	"cmp"
	"slices"

	"github.com/mxshield/mxshield/agent/control"
)

const (
	maxQueue   = 2000    // ids of messages in a case, the newest
	entryLasts = 7 * day // how long a login from a new network is a case
)

// Open opens a case, or renews the open one of the same login and kind. Since is its time. It says whether the case is new.
func (b *Tracker) Open(c control.AccountCase) (isNew bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	var news News
	b.openCase(c, &news)
	return len(news.Cases) > 0
}

// Close closes the open case of a login, if there is one of that kind.
func (b *Tracker) Close(login, kind string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if c := b.openOne(b.nameOf(login), kind); c != nil {
		c.Done, b.unsaved = true, true
	}
}

// nameOf returns the name under which an account is known.
func (b *Tracker) nameOf(login string) string {
	name := clean([]byte(login))
	if a := b.people.find(name); a != nil {
		return a.Name
	}
	return name
}

func (b *Tracker) openOne(name, kind string) *control.AccountCase {
	for i := range b.cases {
		if c := &b.cases[i]; !c.Done && c.Login == name && c.Kind == kind {
			return c
		}
	}
	return nil
}

func (b *Tracker) openCase(c control.AccountCase, news *News) {
	if c.Login = b.nameOf(c.Login); c.Login == "" {
		return
	}
	b.unsaved = true
	c.Queue = messageIDs(c.Queue)
	if was := b.openOne(c.Login, c.Kind); was != nil {
		was.Text, was.Place = cmp.Or(c.Text, was.Text), cmp.Or(c.Place, was.Place)
		for _, id := range c.Queue {
			if !slices.Contains(was.Queue, id) {
				was.Queue = append(was.Queue, id)
			}
		}
		was.Queue = slices.Delete(was.Queue, 0, max(0, len(was.Queue)-maxQueue))
		return
	}
	if len(b.cases) >= maxCases {
		i := b.leastUseful()
		b.cases = slices.Delete(b.cases, i, i+1)
	}
	c.Queue = slices.Clone(c.Queue[max(0, len(c.Queue)-maxQueue):])
	b.cases = append(b.cases, c)
	news.Cases = append(news.Cases, c)
}

// leastUseful returns the case that goes if there are too many. Attackers can open as many as they like about guesses, and must not hide others.
func (b *Tracker) leastUseful() int {
	i := slices.IndexFunc(b.cases, func(c control.AccountCase) bool { return c.Done })
	if i < 0 {
		i = slices.IndexFunc(b.cases, func(c control.AccountCase) bool { return c.Kind == control.CaseGuessed })
	}
	return max(i, 0)
}

// sweepCases closes those about guesses that are over, and forgets what is too old.
func (b *Tracker) sweepCases(now uint32) {
	for i := range b.cases {
		c := &b.cases[i]
		over := false
		switch c.Kind {
		case control.CaseGuessed:
			t := b.tallies.find(c.Login)
			over = t == nil || !t.guess.on(now)
		case control.CaseNewNetwork:
			over = !within(unix(c.Since), now, entryLasts)
		}
		if over && !c.Done {
			c.Done, b.unsaved = true, true
		}
	}
	was := len(b.cases)
	b.cases = slices.DeleteFunc(b.cases, func(c control.AccountCase) bool { return !within(unix(c.Since), now, b.keep) })
	b.unsaved = b.unsaved || len(b.cases) != was
}

func (b *Tracker) forgetCases(name string) bool {
	was := len(b.cases)
	b.cases = slices.DeleteFunc(b.cases, func(c control.AccountCase) bool { return c.Login == name })
	b.unsaved = b.unsaved || len(b.cases) != was
	return len(b.cases) != was
}
