package main

import (
	"fmt"
	"slices"
	"strings"
)

// A deadlock is a cycle of steps, each in another goroutine. Each step takes a lock that the next one holds, and the
// last step takes one that the first holds. A single step takes a lock that it holds itself.
type deadlock []step

// orders describes each step by the two locks that are part of the cycle.
func (d deadlock) orders() (orders []string) {
	previous := d[len(d)-1]
	for _, s := range d {
		orders = append(orders, fmt.Sprintf("%s is taken while %s is held", s.taken, previous.taken))
		previous = s
	}
	return orders
}

// String describes each step, with its chain of calls.
func (d deadlock) String() string {
	var text strings.Builder
	text.WriteString("possible deadlock:\n")
	for i, order := range d.orders() {
		fmt.Fprintf(&text, "  %s:\n", order)
		for _, call := range d[i].calls {
			fmt.Fprintf(&text, "    %s\n", call)
		}
	}
	return text.String()
}

// findDeadlocks returns one deadlock for each cycle of locks that the steps permit. The lock named nested may be taken
// while it is held, because the two belong to different objects.
func findDeadlocks(steps []step, nested string) (found []deadlock) {
	stepsByHeld := indexCandidates(steps)
	isReported := map[string]bool{}
	for _, s := range steps {
		if s.taken == nested && s.held.has(nested) {
			continue
		}
		cycle := closeCycle([]step{s}, stepsByHeld)
		if cycle == nil {
			continue
		}

		// Each step of a cycle finds it again.
		key := fmt.Sprint(slices.Sorted(slices.Values(cycle.orders())))
		if !isReported[key] {
			isReported[key] = true
			found = append(found, cycle)
		}
	}
	return found
}

// indexCandidates returns the steps that may be part of a deadlock of several goroutines, by each lock that they hold.
// It omits most steps, which keeps the search for cycles fast.
func indexCandidates(steps []step) map[string][]step {
	candidates := slices.DeleteFunc(slices.Clone(steps), func(s step) bool { return s.held.has(s.taken) })
	for {
		stepsByHeld := map[string][]step{}
		for _, s := range candidates {
			for _, l := range s.held {
				stepsByHeld[l.name] = append(stepsByHeld[l.name], s)
			}
		}

		// A step is not in a cycle if no other candidate holds the lock that it takes.
		count := len(candidates)
		candidates = slices.DeleteFunc(candidates, func(s step) bool { return len(stepsByHeld[s.taken]) == 0 })
		if len(candidates) == count {
			return stepsByHeld
		}
	}
}

// closeCycle extends a chain of steps, each of which waits for the next, to a deadlock. It returns nil if it cannot.
func closeCycle(chain []step, stepsByHeld map[string][]step) deadlock {
	awaited := chain[len(chain)-1].taken
	if chain[0].held.has(awaited) {
		return chain
	}
	if slices.ContainsFunc(chain, func(s step) bool { return s.held.has(awaited) }) {
		return nil // this cycle omits the first step, and is found from one of its own
	}

	for _, next := range stepsByHeld[awaited] {
		if slices.ContainsFunc(chain, func(s step) bool { return s.held.excludes(next.held) }) {
			continue
		}
		if cycle := closeCycle(append(slices.Clone(chain), next), stepsByHeld); cycle != nil {
			return cycle
		}
	}
	return nil
}
