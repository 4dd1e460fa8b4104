package accountsync_test

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/ops/accountsync"
	"github.com/mxshield/mxshield/gossip"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// This file simulates a cluster. Its nodes have the real components and state files, but a simulated clock, network
// and user database. Nothing runs in the background, so a test decides the order of all steps.

const (
	anna      = "anna@example.org"
	annaAlias = "anna"
	berta     = "berta@example.org"

	day = 24 * time.Hour
)

var (
	fixed         = accountsync.Verdict{}
	falsePositive = accountsync.Verdict{WasOwner: true}
)

// A site is a cluster of nodes, which are named mx1, mx2 and so on.
type site struct {
	t     *testing.T
	nodes []*node
}

// runSite runs a test with a site that has a node for each config.
func runSite(t *testing.T, configs []nodeConfig, test func(*testing.T, *site)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(time.Date(2026, 3, 10, 9, 0, 0, 0, time.UTC)))

		s := &site{t: t}
		for _, config := range configs {
			s.nodes = append(s.nodes, newNode(s, config))
		}
		for _, n := range s.nodes {
			n.start()
		}
		time.Sleep(accountsync.StartupWait)
		test(t, s)
	})
}

// settle runs all nodes until they have nothing left to do. Each node compares its records with those of each peer.
func (s *site) settle() {
	s.t.Helper()
	const maxRounds = 30 // a node may wait for silent peers for StartupWait
	for range maxRounds {
		isBusy := false
		for _, n := range s.running() {
			for _, peer := range n.AlivePeers() {
				n.sync.Compare(s.t.Context(), peer)
			}
		}
		for _, n := range s.running() {
			isBusy = n.work() || isBusy
		}
		if !isBusy {
			return
		}
		time.Sleep(time.Second)
	}
	s.t.Fatalf("the nodes are still busy after %d rounds, want them to be idle", maxRounds)
}

// advance lets time pass, and then runs the periodic tasks.
func (s *site) advance(d time.Duration) {
	s.t.Helper()
	time.Sleep(d)
	for _, n := range s.running() {
		n.tick()
	}
	s.settle()
}

func (s *site) running() []*node {
	return slices.DeleteFunc(slices.Clone(s.nodes), func(n *node) bool { return !n.isRunning })
}

// wantLocked checks on which nodes a name is locked in the user database.
func (s *site) wantLocked(login string, want ...string) {
	s.t.Helper()
	var got []string
	for _, n := range s.nodes {
		if n.locked[login] {
			got = append(got, n.name)
		}
	}
	if !slices.Equal(got, want) {
		s.t.Errorf("%s is locked on %q, want %q", login, got, want)
	}
}

// wantStates checks the states that a command on n reports for a login, starting with that of n.
func (n *node) wantStates(login string, want ...string) {
	n.t.Helper()
	var got []string
	for _, reported := range n.sync.AwaitNodes(n.t.Context(), []string{login}) {
		got = append(got, reported.State)
	}
	if !slices.Equal(got, want) {
		n.t.Errorf("%s reports the states %q for %s, want %q", n.name, got, login, want)
	}
}

// PeerNames implements cluster.Network.
func (n *node) PeerNames() (names []string) {
	for _, peer := range n.site.nodes {
		if peer != n {
			names = append(names, peer.name)
		}
	}
	return names
}

// AlivePeers implements cluster.Network.
func (n *node) AlivePeers() (names []string) {
	for _, peer := range n.site.nodes {
		if peer != n && n.reaches(peer) {
			names = append(names, peer.name)
		}
	}
	return names
}

func (n *node) reaches(peer *node) bool { return peer.isRunning && peer.partition == n.partition }

var errNoResponse = errors.New("no response")

// Query implements cluster.Network.
func (n *node) Query(ctx context.Context, name string, request []byte) ([]byte, error) {
	i := slices.IndexFunc(n.site.nodes, func(peer *node) bool { return peer.name == name })
	peer := n.site.nodes[i]

	// Each peer has its own latency, so that concurrent queries are served in the same order in every run.
	time.Sleep(time.Duration(i+1)*100*time.Microsecond + time.Duration(i*i)*time.Microsecond)

	if !n.reaches(peer) {
		return nil, errNoResponse
	}
	if peer.requestsToLose > 0 {
		peer.requestsToLose--
		return nil, errNoResponse
	}

	response, _ := peer.sync.AnswerPeer(ctx, n.name, request)
	if size := max(len(request), len(response)); size > gossip.MaxQuery {
		n.t.Errorf("a message has %d bytes, want at most %d", size, gossip.MaxQuery)
	}
	if peer.responsesToLose > 0 {
		peer.responsesToLose--
		return nil, errNoResponse
	}
	return response, nil
}

// hashLogin hashes a name with the current cluster key of the node.
func (n *node) hashLogin(login string) accounts.LoginHash {
	sum := sha256.Sum256(fmt.Appendf(nil, "%s %s", n.clusterKey, login))
	return accounts.LoginHash(sum[:])
}

// lock runs `accounts lock --force`, without waiting for the hooks.
func (n *node) lock(login string) {
	n.t.Helper()
	const force = true
	if _, err := n.sync.Lock(n.t.Context(), login, force); err != nil {
		n.t.Fatalf("%s: Lock(%q): %v", n.name, login, err)
	}
	n.commit()
}

// clear runs `accounts clear`, without waiting for the hooks.
func (n *node) clear(login string, verdict accountsync.Verdict) {
	n.t.Helper()
	n.sync.Clear(n.t.Context(), login, verdict)
	n.commit()
}

// forget runs `accounts forget`, with the steps of package api. It reports whether it has reached all nodes.
func (n *node) forget(login string) (isComplete bool) {
	n.t.Helper()
	stamp := n.sync.ErasureStamp(n.t.Context())
	reached := slices.DeleteFunc(slices.Clone(n.site.nodes), func(peer *node) bool { return !n.reaches(peer) })

	// The second round has the aliases that the first one has found.
	names := []string{login}
	for range 2 {
		requested := slices.Compact(slices.Sorted(slices.Values(names)))
		for _, peer := range reached {
			names = append(names, peer.erase(requested, stamp)...)
		}
	}
	return len(reached) == len(n.site.nodes)
}

// erase serves a request for an erasure, which has only the hashes of the names. It returns the names that it knows.
func (n *node) erase(requested []string, stamp block.Stamp) (names []string) {
	n.t.Helper()
	n.monitor.UpdateCompromisedCases(n.now())
	known := slices.Concat(n.logins.Names(), n.records.Logins())

	var hashed []accounts.HashedLogin
	for _, login := range requested {
		hashed = append(hashed, n.logins.HashLogin(login))
		if name := n.logins.FindName(n.logins.HashLogin(login), known); name != "" {
			names = append(names, n.monitor.Forget(name)...)
		}
	}
	names = n.sync.Erase(names, hashed, stamp)

	n.hookQueue = slices.DeleteFunc(n.hookQueue, func(c hookCall) bool { return slices.Contains(names, c.Login) })
	n.commit()
	return names
}

// incident returns the open incident about a compromised account, or nil.
func (n *node) incident(login string) *control.AccountCase {
	for _, incident := range n.logins.OpenCases(control.CaseHacked, time.Time{}) {
		if incident.Login == login {
			return &incident
		}
	}
	return nil
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
