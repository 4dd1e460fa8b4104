package accounts

import (
	"slices"
	"strings"
)

// twins finds accounts that have two names, such as "anna" for sending and "anna@example.org" for reading. They are taken for one if both
// log in from one source in one moment, on two different days, and nobody else logs in there. Equal names alone prove nothing: "info" and
// "info@example.org" may be two people.
type twins struct {
	last [1024]lastLogin // by the lower bits of the source
	seen map[pair]uint32 // the day on which a pair was seen
}

type lastLogin struct {
	source source
	at     uint32
	name   string
}

type pair struct{ short, long string }

const maxPairs = 4096

// login notes a login to an account.
func (t *twins) login(p *people, a *account, s source, at uint32) {
	last := &t.last[(s^s>>16)%source(len(t.last))]
	was := *last
	*last = lastLogin{s, at, a.Name}
	if was.source != s || was.name == a.Name || max(at, was.at)-min(at, was.at) > oneMoment || p.sources[s] > 2 {
		return
	}
	x := pair{a.Name, was.name}
	if len(x.short) > len(x.long) {
		x.short, x.long = x.long, x.short
	}
	if local, _, ok := strings.Cut(x.long, "@"); !ok || local != x.short {
		return
	}
	if then, seen := t.seen[x]; !seen || then == at/day {
		if t.seen == nil || len(t.seen) >= maxPairs {
			t.seen = map[pair]uint32{}
		}
		t.seen[x] = at / day
		return
	}
	delete(t.seen, x)
	*last = lastLogin{s, at, x.long}
	p.join(x.short, x.long)
}

// join makes one account of two.
func (p *people) join(short, long string) {
	from, to := p.find(short), p.find(long)
	if from == nil || to == nil || from == to {
		return
	}
	p.remove(from)
	p.remove(to)
	to.Also = append(append(to.Also, from.Name), from.Also...)
	to.First, to.Last = min(from.First, to.First), max(from.Last, to.Last)
	for _, x := range from.Places {
		if y := to.place(x.Source); y == nil {
			to.Places = append(to.Places, x)
		} else {
			y.First, y.Last, y.Days = min(x.First, y.First), max(x.Last, y.Last), max(x.Days, y.Days)
		}
	}
	if to.More == nil {
		to.More = from.More
	}
	newest := func(a, b uint32) int { return int(int64(b) - int64(a)) }
	slices.SortFunc(to.Places, func(x, y place) int { return newest(x.Last, y.Last) })
	to.Places = to.Places[:min(len(to.Places), maxPlaces)]
	to.Failing = append(to.Failing, from.Failing...)
	slices.SortFunc(to.Failing, func(x, y failing) int { return newest(x.Last, y.Last) })
	to.Failing = to.Failing[:min(len(to.Failing), maxFailing)]
	p.add(to)
}
