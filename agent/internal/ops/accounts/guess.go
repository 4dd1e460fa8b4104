package accounts

import (
	"iter"

	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
)

// A guess is that the password of an account is tried from many addresses. Times are seconds since 1970.
type guess struct {
	Since    uint32 `json:"since"`
	Last     uint32 `json:"last"`
	Until    uint32 `json:"until"` // if no more comes
	Failures uint32 `json:"failures"`
	Sources  uint32 `json:"sources,omitempty"` // before the last restart, where counting began anew
}

// since returns when the guess began, 0 if there is none now.
func (g *guess) since(now uint32) uint32 {
	if g.on(now) {
		return g.Since
	}
	return 0
}

func (g *guess) on(now uint32) bool { return g.Since != 0 && now < g.Until && g.Since <= now+hour }

// A tally counts from how many addresses a name fails, where nobody logs in to it.
type tally struct {
	sources  window
	networks window
	early    []early // the last ones before it was clear that they guess
	next     int     // the oldest of them, if there are maxEarly
	guess    guess
}

type early struct {
	source source
	at     uint32
}

func newTally() *tally {
	return &tally{sources: window{span: hour / 2}, networks: window{span: day / 2}}
}

// A window counts what is different in the present span and in the one before. Its exported fields can be stored as JSON.
type window struct {
	Number uint32          `json:"number"` // of the present span since 1970
	Now    sketch.Distinct `json:"now"`
	Old    sketch.Distinct `json:"old"`

	span    uint32 // seconds
	count   int    // of both, if counted
	counted bool
}

func (w *window) turn(at uint32) {
	n := at / w.span
	if n == w.Number {
		return
	}
	w.counted = false
	switch {
	case n == w.Number+1:
		w.Old, w.Now, w.Number = w.Now, sketch.Distinct{}, n
	case n > w.Number || n+2 < w.Number: // the clock was set back
		w.Old, w.Now, w.Number = sketch.Distinct{}, sketch.Distinct{}, n
	}
}

func (w *window) add(hash uint64, at uint32) {
	w.turn(at)
	in := &w.Now
	if at/w.span != w.Number {
		in = &w.Old
	}
	if !in.Has(hash) {
		in.Add(hash)
		w.counted = false
	}
}

func (w *window) has(hash uint64, at uint32) bool {
	w.turn(at)
	return w.Now.Has(hash) || w.Old.Has(hash)
}

func (w *window) len(at uint32) int {
	w.turn(at)
	if !w.counted {
		both := w.Now.With(&w.Old)
		w.count, w.counted = both.Len(), true
	}
	return w.count
}

// tallies has the names that fail most. Names that nobody has logged in to cannot push out accounts.
type tallies struct {
	accounts, others *sketch.Top[string, *tally]
	halved           uint32
}

// of returns the tally of a name, and counts n more failures.
func (t *tallies) of(name string, isAccount bool, n int) *tally {
	if t.accounts == nil {
		t.accounts, t.others = sketch.NewTop[string, *tally](accountPlaces), sketch.NewTop[string, *tally](otherPlaces)
	}
	top := t.others
	if isAccount {
		top = t.accounts
	}
	c, fresh := top.Add(name, float64(n))
	if fresh || c.Value == nil {
		c.Value = newTally()
	}
	return c.Value
}

// find returns the tally of a name, nil if there is none.
func (t *tallies) find(name string) *tally {
	for _, top := range []*sketch.Top[string, *tally]{t.accounts, t.others} {
		if c := top.Get(name); c != nil {
			return c.Value
		}
	}
	return nil
}

func (t *tallies) forget(name string) (any bool) {
	for _, top := range []*sketch.Top[string, *tally]{t.accounts, t.others} {
		if c := top.Get(name); c != nil {
			c.Value, any = nil, true
			top.Remove(name, c.Weight)
		}
	}
	return any
}

// fade halves the weights each hour, so that the failures of last month do not keep a place.
func (t *tallies) fade(now uint32) {
	if now/hour == t.halved {
		return
	}
	t.halved = now / hour
	for _, top := range []*sketch.Top[string, *tally]{t.accounts, t.others} {
		for _, c := range top.Counters() {
			c.Weight, c.Error = c.Weight/2, c.Error/2
		}
	}
}

// failed counts a failure of a source that nothing speaks for.
func (b *Tracker) failed(t *tally, name string, s source, at uint32) {
	t.sources.add(b.hash(uint64(s)), at)
	t.networks.add(b.hash(uint64(s.network())), at)
	n, g := t.sources.len(at), &t.guess
	all := n
	if n >= ownShare && n < manySources {
		others, _ := b.members.count(b.markOf, name, at)
		all += others
	}
	networks := t.networks.len(at)
	switch {
	case g.on(at) && (n >= stillGuessed || networks >= manyNetworks), all >= manySources, networks >= manyNetworks:
		if !g.on(at) {
			*g = guess{Since: at}
		}
		g.Until = max(g.Until, at+uint32(Pause.Seconds()))
	case !g.on(at):
		t.remember(early{s, at})
	}
	if g.on(at) {
		g.Last = max(g.Last, at)
	}
}

// from returns from about how many addresses the guess comes.
func (t *tally) from(now uint32) int { return max(t.sources.len(now), int(t.guess.Sources)) }

func (t *tally) remember(e early) {
	if len(t.early) < maxEarly {
		t.early = append(t.early, e)
		return
	}
	t.early[t.next] = e
	t.next = (t.next + 1) % maxEarly
}

// all returns the names that fail, those first that somebody has logged in to.
func (t *tallies) all() iter.Seq2[string, *tally] {
	return func(yield func(string, *tally) bool) {
		for _, top := range []*sketch.Top[string, *tally]{t.accounts, t.others} {
			for _, c := range top.Counters() {
				if !yield(c.Key, c.Value) {
					return
				}
			}
		}
	}
}

// adopt moves the tally of a name to those of the accounts, because somebody has logged in.
func (t *tallies) adopt(name string) {
	c := t.others.Get(name)
	if c == nil {
		return
	}
	was, weight := c.Value, c.Weight-c.Error
	c.Value = nil
	t.others.Remove(name, c.Weight)
	a, _ := t.accounts.Add(name, max(weight, 1))
	a.Value = was
}
