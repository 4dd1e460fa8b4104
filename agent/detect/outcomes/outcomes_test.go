// Package outcomes tests the two promises of detection: a dictionary attack is stopped from the first day, and within
// the allowance, a block delays good mail, but does not lose it.
//
// Simulated clients talk to simulated servers for 14 days. The servers' log lines go through the parser and the engine,
// whose blocks and trials decide which connections reach the servers. Each scenario has one client of interest, and
// similar scenarios form a family, which has a limit.
//
//	world_test.go      simulated time, and the site's other traffic
//	node_test.go       the agent and its packet filter
//	servers_test.go    the log lines of each server
//	delays_test.go     Dovecot's delays, and the guessers that wait for them
//	bounds_test.go     the bounds that the manual promises
//	attackers_test.go  the attackers
//	queue_test.go      the queue of a sending mail server
//	senders_test.go    the legitimate clients of port 25
//	badmail_test.go    those that keep sending bad mail too
//	users_test.go      the legitimate clients that log in
//	search_*test.go    random clients and sites, for which the promises must hold
//
// `make test-slow` runs a selection. `make bench-score` runs all scenarios, and compares them with the last release.
// `make sim` tries thousands of random clients: it runs 300 seeds of each search, and `make check` runs two. A failure
// prints its seed, which `make sim SIM=1 SEEDS=17` repeats.
package outcomes

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"
)

// A scenario describes what one client does.
type scenario struct {
	name     string
	client   netip.Addr   // defaultClient if it is not set
	siteSize int          // number of users; 100 by default
	before   func(*world) // runs three days before the start, if it is set
	run      func(*world)

	age        time.Duration // the agent is installed, and before runs, this much earlier
	isNameless bool          // the client has no verified name

	newCluster func(client netip.Addr, installed time.Time, seed uint64) []*node // nil for a single host
}

// A family is a row of the table of outcomes.
type family struct {
	name      string
	scenarios []scenario

	// limit is the worst result that a scenario may have. For attackers, it limits the sessions or the attempts, if
	// either is set. For legitimate clients, it limits the wait if that is set, and otherwise the blocks, hours and
	// trials, so the zero value means no block. No good mail may expire.
	//
	// Where the manual promises a bound for such clients, the limit is its constant in bounds_test.go. A plain number
	// is no promise, and only detects a regression.
	limit        result
	isLegitimate bool
}

func families() []family {
	legitimate := slices.Concat(senders(), mixedSenders(), users())
	for i := range legitimate {
		legitimate[i].isLegitimate = true
	}
	return slices.Concat(attackers(), legitimate)
}

// check returns how a result exceeds the family's limit, or "" if it does not.
func (f *family) check(got result) string {
	limit := f.limit
	switch {
	case got.Sessions == 0:
		return "no session has reached the server, so the scenario tests nothing"
	case got.Expired > 0:
		return fmt.Sprintf("%d good messages have expired, want none", got.Expired)
	case limit.HoursWaited > 0 && got.HoursWaited > limit.HoursWaited:
		return fmt.Sprintf("a wait of %.1f hours, want at most %g", got.HoursWaited, limit.HoursWaited)
	case limit.HoursWaited > 0:
		return ""
	case f.isLegitimate && (got.Blocks > limit.Blocks || got.HoursBlocked > limit.HoursBlocked):
		return fmt.Sprintf("%d blocks for %.1f hours, want at most %d for %g hours",
			got.Blocks, got.HoursBlocked, limit.Blocks, limit.HoursBlocked)
	case f.isLegitimate && got.Trials > limit.Trials:
		return fmt.Sprintf("%d trials, want at most %d", got.Trials, limit.Trials)
	case limit.Sessions > 0 && got.Sessions > limit.Sessions:
		return fmt.Sprintf("%d sessions have reached the server, want at most %d", got.Sessions, limit.Sessions)
	case limit.Attempts > 0 && got.Attempts > limit.Attempts:
		return fmt.Sprintf("%d attempts have reached the server, want at most %d", got.Attempts, limit.Attempts)
	}
	return ""
}

// numSeeds is the number of seeds with which the whole table runs. A seed determines the hashes of the agent and the
// timing of the clients. With the last seed, the client has an IPv6 address.
const numSeeds = 3

// selection returns the scenarios that run in every test: a few of each family of attackers, and more of the
// legitimate ones, which differ more from each other.
func (f *family) selection() []scenario {
	size := 3
	if f.isLegitimate {
		size = 8
	}

	list := slices.Clone(f.scenarios)
	rand.New(rand.NewPCG(1, 0)).Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	return list[:min(size, len(list))]
}

// A row is the result of one scenario, as scripts/bench/score reads it.
type row struct {
	Family, Scenario string
	IsLegitimate     bool
	result
	Excess string // how the result exceeds the limit of its family, if it does
}

// If MXSHIELD_OUTCOMES names a file, the test runs all scenarios and writes their rows to it, instead of failing.
func TestOutcomes(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}

	tablePath := os.Getenv("MXSHIELD_OUTCOMES")
	runsAll := tablePath != "" || os.Getenv("MXSHIELD_TEST_LONG") != ""

	all := families()
	rows := make([][]row, len(all))
	if tablePath != "" {
		t.Cleanup(func() { writeTable(t, tablePath, slices.Concat(rows...)) })
	}

	for i, f := range all {
		scenarios := f.selection()
		if runsAll {
			scenarios = f.scenarios
		}

		t.Run(f.name, func(t *testing.T) {
			t.Parallel()
			for j, s := range scenarios {
				for seed := 1; seed <= numSeeds; seed++ {
					if !runsAll && seed != 1+j%numSeeds {
						continue
					}

					name := fmt.Sprintf("%s, seed %d", s.name, seed)
					if seed == numSeeds {
						s.client = ipv6Client
						name += ", IPv6"
					}

					got := simulate(s, uint64(seed))
					excess := f.check(got)
					rows[i] = append(rows[i], row{f.name, name, f.isLegitimate, got, excess})
					if excess != "" && tablePath == "" {
						t.Errorf("%s: %s", name, excess)
					}
				}
			}
		})
	}
}

func writeTable(t *testing.T, path string, rows []row) {
	text, err := json.Marshal(rows)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, text, 0o644); err != nil {
		t.Fatal(err)
	}
}
