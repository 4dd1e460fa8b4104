package pipeline_test

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

// TestLoadsStateAfterInterruptedFirstStart starts an agent on each old state file, and simulates a crash before, during
// and after each of its first commits. A write that fails on a full disk leaves the same files. The next agent must
// know what the first one knew.
func TestLoadsStateAfterInterruptedFirstStart(t *testing.T) {
	t.Parallel()
	paths, _ := filepath.Glob("testdata/state-*.db.gz")
	if len(paths) == 0 {
		t.Fatal("found no state files, want some")
	}

	for _, path := range paths {
		t.Run(filepath.Base(path), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { checkInterruptedFirstStart(t, path) })
		})
	}
}

func checkInterruptedFirstStart(t *testing.T, path string) {
	// The simulated clock starts before the file was written, so nothing has expired yet.
	early := openFixture(t, path)
	clients := storedClients(t, early)
	time.Sleep(time.Until(early.Table.Newest().Add(time.Minute)))

	first := openFixture(t, path, withRollbackConfig)
	files := map[string][]byte{"before commit 1": readState(t, first)}
	rnd := rand.New(rand.NewPCG(1, 1))
	for commit := 1; commit <= 2; commit++ {
		before := readState(t, first)
		first.Commit(t)
		after := readState(t, first)

		files[fmt.Sprint("after commit ", commit)] = after
		for when, file := range interruptedSaves(before, after, rnd) {
			files[fmt.Sprint(when, " commit ", commit)] = file
		}
	}

	want := describeState(t, first, clients)
	for when, file := range files {
		next := agenttest.Open(t, file, withRollbackConfig, agenttest.WithSpamtrap)
		if warning := next.Warnings.All()["state"]; warning != "" {
			t.Errorf("a crash %s caused the warning %q, want none", when, warning)
		}
		if diff := cmp.Diff(want, describeState(t, next, clients)); diff != "" {
			t.Errorf("state after a crash %s mismatch (-want +got):\n%s", when, diff)
		}
	}
}

func readState(t *testing.T, agent *agenttest.Agent) []byte {
	t.Helper()
	state, err := os.ReadFile(agent.Config.StatePath)
	if err != nil {
		t.Fatal(err)
	}
	return state
}

// storedClients returns an address of each client that has a score in the state file, in any format.
func storedClients(t *testing.T, agent *agenttest.Agent) (clients []netip.Addr) {
	t.Helper()
	add := func(key, _ []byte) {
		isClient := key[0] != 0xff // its key is its prefix length and its address
		if addr, ok := netip.AddrFromSlice(key[1:]); ok && isClient {
			clients = append(clients, addr)
		}
	}
	if err := agent.State.LoadScores(add, add); err != nil {
		t.Fatal(err)
	}
	if len(clients) == 0 {
		t.Fatal("the state file has no scores, want some")
	}
	return clients
}

// describeState returns what an agent knows about the clients, its accounts and its own addresses, as JSON by subject.
func describeState(t *testing.T, agent *agenttest.Agent, clients []netip.Addr) map[string]string {
	t.Helper()
	now := time.Now()
	state := map[string]string{}
	add := func(subject string, value any) {
		text, err := json.Marshal(value)
		if err != nil {
			t.Fatalf("encode %s: %v", subject, err)
		}
		state[subject] = string(text)
	}

	for _, addr := range clients {
		status, _ := agent.LookupScore(addr, now)
		allowance, _ := agent.Engine.AllowanceOf(addr, now)
		probation, _ := agent.Engine.ProbationOf(addr, now)

		add(fmt.Sprint("decision for ", addr), decideAddr(agent, addr.String(), now))
		add(fmt.Sprint("score of ", addr), status)
		add(fmt.Sprint("known sender ", addr), agent.History.Senders.Lookup(addr, now))
		add(fmt.Sprint("allowance of ", addr), allowance)
		add(fmt.Sprint("trials of ", addr), probation)
	}

	reputation, err := agent.Reputation.Report(netip.Addr{}, 100)
	if err != nil {
		t.Fatalf("Reputation.Report: %v", err)
	}
	add("listings", reputation.Listings)
	add("listing events", reputation.Events)
	add("accounts that need attention", agent.Logins.QueryAccounts("", now))
	add("account of anna", agent.Logins.QueryAccounts("anna", now))
	return state
}
