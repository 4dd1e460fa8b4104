package accounts

import "net/netip"

// What speaks for a source that fails to log in.
const (
	stranger = iota // nobody has logged in from its network
	newcomer        // the same, and nobody has logged in under this name
	nearby          // somebody has
	ownPlace        // somebody has logged in to this account from there, or to any from this very source
)

// tries remembers which sources have used up how much of their allowance.
type tries map[try]uint32 // when nothing will be used up, in seconds since 1970

type try struct {
	name   uint64 // hash
	source source
}

// use notes n failures, and says whether there is no further try.
func (t *tries) use(k try, kind, n int, now uint32) (over bool) {
	a := &allowances[kind]
	if a.atOnce == 1 {
		return true
	}
	if *t == nil {
		*t = tries{}
	}
	free := max((*t)[k], now)
	if free > now+uint32(a.atOnce)*a.every { // the clock was set back, or more speaks for the source than before
		free = now
	}
	free += uint32(min(n, a.atOnce)) * a.every
	over = free > now+uint32(a.atOnce-1)*a.every
	if over {
		free = min(free, now+uint32(a.atOnce)*a.every)
	}
	if len(*t) >= maxTries {
		t.makeRoom(now)
	}
	(*t)[k] = free
	return over
}

// makeRoom forgets who has his whole allowance again, and if these are too few, anybody.
func (t *tries) makeRoom(now uint32) {
	for k, free := range *t {
		if free <= now {
			delete(*t, k)
		}
	}
	for k := range *t {
		if len(*t) < maxTries*7/8 {
			return
		}
		delete(*t, k)
	}
}

// LogsIn says whether somebody has logged in from the network of an address lately.
func (b *Tracker) LogsIn(a netip.Addr) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.people.networks[sourceOf(a).network()].accounts > 0
}

// speaksFor says what speaks for a source that fails to log in to an account, which may be nil. guessed is when somebody began to guess its
// password, or 0. Whoever logged in from a new network since then may have found it.
func (b *Tracker) speaksFor(a *account, s source, guessed, now uint32) int {
	if a != nil {
		if p := a.place(s); p != nil && within(p.Last, now, knownSpan) {
			if guessed != 0 && p.First >= guessed && !a.left(s, now) {
				return nearby
			}
			return ownPlace
		}
		if a.left(s, now) {
			return ownPlace
		}
	}
	switch {
	case b.people.sources[s] > 0 && b.people.networks[s.network()].accounts > 0:
		return ownPlace
	case b.people.networks[s.network()].accounts > 0:
		return nearby
	case a == nil:
		return newcomer
	}
	return stranger
}
