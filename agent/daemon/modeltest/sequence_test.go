// Package modeltest tests the features of the agent in combination. It runs random sequences of offences, commands and
// failures on two agents, and compares the agents with a reference model after each step.
//
//	model_test.go     the model
//	steps_test.go     the steps of a sequence
//	check_test.go     the comparison
//	scenario_test.go  the addresses and their DNS records
//	node_test.go      an agent with a simulated kernel and network
//
// A second test needs no model, and so can use traffic whose result the model cannot predict:
//
//	properties_test.go   runs that must have the same blocks
//	explanation_test.go  the comparison of `why` and `list` with the decision
//	traffic_test.go      the steps of its sequences
//
// A third compares an old agent, whose tables are full, with one that has seen only the last 90 days. `make test-slow`
// runs four months, and `make sim` four histories of two years:
//
//	age_test.go          the histories and the comparison
//	age_clients_test.go  what the clients do, and how they are then probed
//
// `make test-slow` runs 100 sequences of the first two tests, and `make soak` 10,000. A failure prints the steps that
// it needs, and a seed:
//
//	go test ./agent/daemon/modeltest -rapid.seed=N
package modeltest

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestMain(m *testing.M) {
	seeds.ForRapid()
	_ = flag.Set("rapid.shrinktime", "1ms") // see shorten
	if testenv.Long.IsMet() {
		_ = flag.Set("rapid.checks", "10000")
	}
	os.Exit(m.Run())
}

// keepStateInMemory puts the state files in memory if possible, because each command waits for its write to the disk.
func keepStateInMemory(t *testing.T) {
	if dir, err := os.MkdirTemp("/dev/shm", "mxshield-model-"); err == nil {
		t.Cleanup(func() { os.RemoveAll(dir) })
		t.Setenv("TMPDIR", dir)
	}
}

func TestAgentsAgreeWithModel(t *testing.T) {
	keepStateInMemory(t)
	rapid.Check(t, func(rt *rapid.T) {
		s := rapid.SampledFrom(scenarios).Draw(rt, "scenario")
		steps := drawSteps(rt, s, actions)

		if err := run(t, s, steps); err != nil {
			rt.Fatal(shorten(steps, err, func(fewer []step) error { return run(t, s, fewer) }))
		}
	})
}

// run executes a sequence on new agents with a simulated clock, and returns the first disagreement with the model.
func run(t *testing.T, s *scenario, steps []step) (err error) {
	synctest.Test(t, func(t *testing.T) { err = newWorld(t, s, twoNodes).run(steps) })
	return err
}

// shorten omits the steps that a failure does not need, and returns the resulting failure. rapid cannot do that below
// the minimum length of a sequence.
func shorten(steps []step, failure error, run func([]step) error) error {
	for i := len(steps) - 1; i >= 0; i-- {
		fewer := slices.Concat(steps[:i], steps[i+1:])
		if err := run(fewer); err != nil {
			steps = fewer
			failure = err
		}
	}
	return failure
}

// A layout says which agents run, and whether their config has a cluster section.
type layout string

const (
	twoNodes     layout = "two nodes"
	clusterOfOne layout = "a cluster of one"
	oneHost      layout = "one host"
)

// A world is the agents of one sequence.
type world struct {
	*scenario
	t             *testing.T
	layout        layout
	nodes         []*node
	isPartitioned bool
	names         int // number of names and queue IDs used
	usedAttackers int

	hasNamedClient bool // see proveResolver
}

func newWorld(t *testing.T, s *scenario, l layout) *world {
	start := time.Date(2027, 1, 4, 9, 0, 0, 0, time.UTC)
	time.Sleep(time.Until(start)) // sets the simulated clock

	w := &world{scenario: s, t: t, layout: l, nodes: make([]*node, 2)}
	if l != twoNodes {
		w.nodes = w.nodes[:1]
	}
	for i := range w.nodes {
		m := newModel(fmt.Sprintf("mx%d", i+1), s.namedRanges())
		m.lists = []uint16{dnsbl.ListNumber(commonDNSBL)}
		if i == 0 {
			m.lists = append(m.lists, dnsbl.ListNumber(firstNodesDNSBL))
		}
		w.nodes[i] = &node{model: m, world: w, dir: t.TempDir(), filter: filter{}}
		w.nodes[i].complaints = map[netip.Prefix]engine.Complaints{}
		w.nodes[i].start()
	}
	if l == twoNodes {
		w.nodes[0].peer = w.nodes[1]
		w.nodes[1].peer = w.nodes[0]
	}

	w.sleep(3 * day) // a new installation blocks no networks
	return w
}

func (w *world) isConnected() bool {
	return w.layout == twoNodes && !w.isPartitioned && !w.nodes[0].isDown && !w.nodes[1].isDown
}

// maxAge ends a sequence before the agents can forget accepted mail and logins, which the model never does.
const maxAge = 9 * day

func (w *world) run(steps []step) error {
	start := time.Now()
	var history strings.Builder
	for _, s := range steps {
		if time.Since(start) > maxAge {
			break
		}
		if w.nodes[s.node].isDown {
			s.node = 1 - s.node
		}
		fmt.Fprintf(&history, "\n%s %v", time.Now().Format(time.DateTime), s)

		err := s.action.run(w.nodes[s.node], s)
		w.replicate()
		mismatch := errors.Join(w.nodes[0].check(), w.nodes[1].check())
		if err := cmp.Or(err, mismatch); err != nil {
			return fmt.Errorf("%w\nafter these steps with %v:%s", err, w.scenario, &history)
		}
	}
	return nil
}

// sleep advances the simulated clock, and then lets both agents do their periodic work.
func (w *world) sleep(d time.Duration) {
	time.Sleep(d)
	for _, n := range w.nodes {
		n.maintain()
		n.History.Expire(time.Now())
	}
}

// replicate lets a few seconds pass, which suffice for connected nodes to exchange all entries.
func (w *world) replicate() {
	const tick = 250 * time.Millisecond
	first := w.nodes[0]
	second := w.nodes[1]
	for range 7 * time.Second / tick {
		for _, n := range w.nodes {
			n.replica.Flush(time.Now())
			n.replica.Tick(time.Now())
		}
		for first.receive() || second.receive() {
			// A message may cause a reply, so repeat until both inboxes are empty.
		}
		time.Sleep(tick)
	}

	first.maintain()
	second.maintain()
	if w.isConnected() {
		first.model.receiveFrom(second.model)
		second.model.receiveFrom(first.model)
	}
}
