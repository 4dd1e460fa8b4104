package modeltest

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/cryptotest"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/mxshield/mxshield/agent/block"
)

// TestProperties checks for random traffic and commands that
//
//   - the category and the total in `why` and `list` are those of the decision,
//   - a cluster of one blocks what one host blocks, and
//   - a restart changes no block, then or later, and no peer's suspension.
//
// The sequences avoid the differences that must stay, because the state file has no place for these data:
//
//   - A relay's rejections since its last delivery; see deliverFromRelays.
//   - The peers' points; see addPeerPoints.
//   - The counts towards a storm, a distributed attack and a suspension. No such count spans two steps.
//   - The evidence that the resolver works, without which a firewall waits; see proveResolver.
//   - The itemized points of a verdict that waits for a PTR lookup. Each step waits for its lookups.
func TestProperties(t *testing.T) {
	keepStateInMemory(t)
	rapid.Check(t, func(rt *rapid.T) {
		base := variant{
			scenario: rapid.SampledFrom(scenarios).Draw(rt, "scenario"),
			layout:   rapid.SampledFrom([]layout{oneHost, twoNodes}).Draw(rt, "layout"),
			seed:     rapid.Uint64().Draw(rt, "hash seed"),
		}
		traffic := hostTraffic
		if base.layout == twoNodes {
			traffic = slices.Concat(hostTraffic, clusterTraffic)
		}

		steps := drawSteps(rt, base.scenario, traffic)
		for range 4 {
			restart := step{action: restartAction, node: rapid.IntRange(0, 1).Draw(rt, "restarted node")}
			steps = slices.Insert(steps, len(steps)-rapid.IntRange(0, len(steps)).Draw(rt, "later steps"), restart)
		}

		check := func(steps []step) error { return checkProperties(t, base, steps) }
		if err := check(steps); err != nil {
			rt.Fatal(shorten(steps, err, check))
		}
	})
}

func TestRestartOfIdleHostTrustsItsClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, scenarios[0], oneHost)
		n := w.nodes[0]
		for range 3 {
			w.sleep(40 * day)
			n.start()
			if problem := n.Table.ClockProblem(); problem != "" {
				t.Fatalf("after a restart: %s; want no problem", problem)
			}
		}
	})
}

func TestRareSequences(t *testing.T) {
	s := scenarios[0]
	on := func(node int, name string) step {
		all := slices.Concat([]action{restartAction}, actions, hostTraffic)
		i := slices.IndexFunc(all, func(a action) bool { return a.name == name })
		return step{action: all[i], node: node, client: s.clients[0], duration: 26 * time.Hour}
	}

	// The peer's block arrives during its suspension, or before it.
	suspend := on(1, "toggle suspension")
	guess := on(0, "guess at an attacked account")
	for _, steps := range [][]step{
		{suspend, guess, suspend, on(1, "restart")},
		{guess, suspend, on(1, "restart"), on(1, "long dictionary attack")},
	} {
		if err := checkProperties(t, variant{scenario: s, layout: twoNodes}, steps); err != nil {
			t.Error(err)
		}
	}

	ofNameless := func(name string) step {
		nameless := on(0, name)
		nameless.client = s.clients[1]
		nameless.prefix = single(nameless.client)
		nameless.duration = 13 * time.Hour
		return nameless
	}

	// Other mail makes a firewall due during a manual block.
	steps := []step{
		ofNameless("long dictionary attack"), ofNameless("block"), on(0, "relay"), ofNameless("wait"), on(0, "restart"),
	}
	if err := checkProperties(t, variant{scenario: s, layout: oneHost}, steps); err != nil {
		t.Error(err)
	}

	// After a restart, a node sends its firewall again. The client has meanwhile become a relay on the other node.
	onPeer := func(next step) step {
		next.node = 1
		next.count = 15
		return next
	}
	steps = []step{
		ofNameless("long dictionary attack"), on(0, "relay"),
		onPeer(ofNameless("unknown recipients")), onPeer(ofNameless("relay")), on(0, "restart"),
	}
	if err := checkProperties(t, variant{scenario: s, layout: twoNodes}, steps); err != nil {
		t.Error(err)
	}

	// A client beyond its allowance passes a trial before another client's name shows that the resolver works.
	steps = slices.Concat(
		[]step{on(0, "dictionary attack")},
		slices.Repeat([]step{ofNameless("dictionary attack")}, 3),
		[]step{ofNameless("trial")},
		slices.Repeat([]step{on(0, "dictionary attack")}, 4),
	)
	if err := run(t, s, steps); err != nil {
		t.Error(err)
	}

	// The second trial is a daily one.
	attack := on(1, "dictionary attack")
	if err := run(t, s, []step{attack, on(1, "trial"), attack, on(1, "wait"), on(1, "trial")}); err != nil {
		t.Error(err)
	}
}

// mx1 exempts a network from a peer's block for one failed login. An address that is unblocked must not end that.
func TestUnblockedAddressLeavesItsNetworkExempt(t *testing.T) {
	s := scenarios[1]
	neighbor, client := s.clients[0], s.clients[1]
	do := func(on int, run func(*node, step) error) step {
		return step{action: action{run: run}, node: on, client: client, prefix: single(client), duration: time.Hour}
	}
	guess := do(1, (*node).guessAccount)
	unblock := do(0, (*node).unblock)
	attack := do(0, (*node).tryManyRecipients)

	for name, steps := range map[string][]step{"before": {guess, attack, unblock}, "after": {guess, unblock, attack}} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t, s, twoNodes)
			for _, next := range steps {
				must(t, variant{layout: twoNodes}.runStep(w, next))
			}

			here, onPeer := w.nodes[0].filter.closedPorts(neighbor), w.nodes[1].filter.closedPorts(neighbor)
			if here != noPorts || onPeer != allPorts {
				t.Errorf("with an attack %s the unblock, mx1 closes %v to the neighbor and mx2 %v, want none and all",
					name, here, onPeer)
			}
		})
	}
}

func TestDailyTrialOfIPv6NetworkEndsTheBlocksOfItsSender(t *testing.T) {
	s := scenarios[1]
	on := func(node int, name string) step {
		i := slices.IndexFunc(actions, func(a action) bool { return a.name == name })
		return step{action: actions[i], node: node, client: s.clients[1], prefix: sourceOf(s.clients[1]), count: 6}
	}

	partition := on(1, "toggle partition")
	attack := on(0, "dictionary attack")
	trial := on(0, "trial")
	unblockSender := on(1, "unblock")
	unblockSender.prefix = single(s.clients[1])

	// In each sequence, the second trial is a daily one.
	for name, steps := range map[string][]step{
		"only the sender is on a DNSBL": {
			partition, attack, trial, on(0, "DNSBL rejections"), on(1, "dictionary attack"), partition, trial,
		},
		"a feed blocks the other addresses": {
			on(1, "feed set"), unblockSender, attack, trial, attack, on(1, "trial"),
		},
	} {
		if err := run(t, s, steps); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// restartAction marks where a variant with restarts has one.
var restartAction = action{name: "restart", run: (*node).deliverFromRelays}

// A variant is one way to run a sequence.
type variant struct {
	scenario *scenario
	layout   layout
	seed     uint64 // determines the agents' hash functions, whose collisions affect scores
	restarts bool
}

func (v variant) String() string {
	if v.restarts {
		return string(v.layout) + " with restarts"
	}
	return string(v.layout)
}

// checkProperties runs a sequence on base and on the variants that must behave like it.
func checkProperties(t *testing.T, base variant, steps []step) error {
	restarted := base
	restarted.restarts = true
	others := []variant{restarted}
	if base.layout == oneHost {
		clustered := base
		clustered.layout = clusterOfOne
		others = append(others, clustered)
	}

	want, err := base.run(t, steps, nil)
	if err != nil {
		return err
	}
	for _, v := range others {
		if _, err := v.run(t, steps, want); err != nil {
			return err
		}
	}
	return nil
}

// run executes a sequence, and returns the state after each step. These must equal want, unless that is nil.
func (v variant) run(t *testing.T, steps []step, want []string) (states []string, err error) {
	cryptotest.SetGlobalRandom(t, v.seed)
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, v.scenario, v.layout)
		w.hasNamedClient = true
		var history strings.Builder
		for i, s := range steps {
			s.node %= len(w.nodes)
			fmt.Fprintf(&history, "\n%s %v", time.Now().Format(time.DateTime), s)

			err = v.runStep(w, s)
			states = append(states, w.describeState())
			if err == nil && want != nil && states[i] != want[i] {
				err = fmt.Errorf("the state on %v is\n%s\nwant\n%s", v, states[i], want[i])
			}
			if err != nil {
				err = fmt.Errorf("%w\nafter these steps on %v, with %v:%s", err, v, v.scenario, &history)
				return
			}
		}
	})
	return states, err
}

// runStep executes a step and the periodic work that follows it, and checks the explanations.
func (v variant) runStep(w *world, s step) error {
	n := w.nodes[s.node]
	if v.restarts && s.action.name == restartAction.name {
		n.restartWithComplaints()
	}
	if err := s.action.run(n, s); err != nil {
		return err
	}

	if v.layout == twoNodes {
		w.replicate()
	} else {
		time.Sleep(7 * time.Second)
		n.maintain()
	}

	for _, n := range w.nodes {
		for range 16 { // it takes this many ticks to expire all old logins, and a simulated pause has only one
			n.Logins.Tick(time.Now())
		}
		n.refreshChangedExemptions()

		for _, client := range w.clients {
			if err := n.checkExplanation(client); err != nil {
				return err
			}
		}
		if panics := n.Panics.Counts(); len(panics) > 0 {
			return fmt.Errorf("%s has recovered from panics: %v", n.model.name, panics)
		}
	}
	return nil
}

// refreshChangedExemptions does the daemon's periodic refresh if it can have an effect. It is too slow for every step.
func (n *node) refreshChangedExemptions() {
	current := n.Engine.Exemptions(time.Now())
	if len(current) > 0 || slices.ContainsFunc(n.Table.Never(), func(rule block.Never) bool { return rule.Sender }) {
		n.RefreshExemptions(n.world.t.Context(), false)
	}
}

// describeState returns each node's suspended peers, and its blocks and closed ports for each client.
func (w *world) describeState() string {
	var lines []string
	for _, n := range w.nodes {
		lines = append(lines, fmt.Sprintf("%s suspends %v", n.model.name, n.Table.Suspended()))
		for _, client := range w.clients {
			lines = append(lines, fmt.Sprintf("%s closes %v to %v", n.model.name, n.filter.closedPorts(client), client))
			for _, e := range n.Table.CoveringBlocks(single(client), time.Now()) {
				description := describeBlock(e.Origin, e.Prefix, portsOf(e.Scope), e.Until)
				lines = append(lines, fmt.Sprintf("%s blocks %s for %v", n.model.name, description, e.Cause))
			}
		}
	}
	slices.Sort(lines)
	return strings.Join(slices.Compact(lines), "\n")
}
