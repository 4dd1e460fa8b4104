package dnslist

import (
	"fmt"
	"time"
)

// The breaker suspends a list that speaks against nearly all sources while no other list agrees, or for nearly all, or against
// half of those from which mail was accepted.
const (
	breakerOut  = 30 * time.Minute
	window      = 128  // the answers that count
	windowLeast = 64   // with fewer answers "nearly all" means nothing
	mostListed  = 0.95 // nearly all
	knownListed = 5    // with fewer such sources "half of those" means nothing
	knownShare  = 0.5
	otherAgrees = 0.5 // the part of the listed sources about which other lists must agree
)

// mark is what the breaker remembers of the answer about one source.
type mark struct {
	yes     bool // the list speaks against it
	welcome bool // the list speaks for it
	known   bool // mail of the source was accepted before
	agreed  bool // another list speaks against it too
}

// tally counts an answer. It returns why the list is to be suspended, if it is.
func (z *zone) tally(m mark) (reason, hint string) {
	z.mu.Lock()
	defer z.mu.Unlock()
	z.asked++
	if m.yes {
		z.listed++
	}
	if m.welcome {
		z.welcomed++
	}
	z.seen[z.seenN%window] = m
	z.seenN++
	n := min(z.seenN, window)
	var yes, welcome, known, knownYes, agreed int
	for _, s := range z.seen[:n] {
		add := func(c *int, b bool) {
			if b {
				*c++
			}
		}
		add(&yes, s.yes)
		add(&welcome, s.welcome)
		add(&known, s.known)
		add(&knownYes, s.known && s.yes)
		add(&agreed, s.yes && s.agreed)
	}
	switch {
	case knownYes >= knownListed && float64(knownYes) > knownShare*float64(known):
		return fmt.Sprintf("it lists %d of the last %d sources from which mail was accepted", knownYes, known), "look at the list's own news: one that lists the senders of your mail is of no use or in error"
	case n >= windowLeast && float64(yes) >= mostListed*float64(n) && float64(agreed) < otherAgrees*float64(yes):
		return fmt.Sprintf("it lists %d of the last %d sources, and no other list agrees", yes, n), "a list that lists nearly everybody is in error, or all who come are bots: a second list would tell"
	case n >= windowLeast && float64(welcome) >= mostListed*float64(n):
		return fmt.Sprintf("it welcomes %d of the last %d sources", welcome, n), "a welcome list that welcomes nearly everybody punishes too many queries: register with it"
	}
	return "", ""
}
