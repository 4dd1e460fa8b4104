package dispatch

import (
	"net/netip"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/ops/accounts"
)

// loginExemptions are sources that another member blocks because they failed once on an account that is guessed. That is too little to shut out
// people who log in on this host, perhaps through the same NAT. So the block does not hold here if somebody logs in from the source's network.
// The source has tries of its own here.
type loginExemptions struct {
	mu    sync.Mutex
	until map[netip.Prefix]time.Time
}

const maxExemptions = 10_000

// add looks at a block of another member. It says whether its source is a new guest.
func (g *loginExemptions) add(e *block.Entry, book *accounts.Tracker) bool {
	if e.Cause != block.AuthBrute || e.Until.Sub(e.Since) > accounts.Pause || !book.LogsIn(e.Prefix.Addr()) {
		return false
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.until == nil {
		g.until = map[netip.Prefix]time.Time{}
	}
	if _, ok := g.until[e.Prefix]; !ok && len(g.until) >= maxExemptions {
		return false
	}
	g.until[e.Prefix] = e.Until
	return true
}

// revoke ends that: the source has used up its tries here. It says whether it was a guest.
func (g *loginExemptions) revoke(p netip.Prefix) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	_, was := g.until[p]
	delete(g.until, p)
	return was
}

// rules returns the never-block rules for the guests.
func (g *loginExemptions) rules() (list []block.Never) {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	for p, until := range g.until {
		if until.Before(now) {
			delete(g.until, p)
			continue
		}
		list = append(list, block.Never{Prefix: p, Rule: "people who log in from its network", Sender: true})
	}
	return list
}
