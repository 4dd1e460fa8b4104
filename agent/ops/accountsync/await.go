package accountsync

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/task"
)

// This file waits until all nodes have acted on a change.

const (
	hookWait     = 15 * time.Second // how long a command waits for the hooks
	pollInterval = 100 * time.Millisecond
)

// AwaitNodes applies the records of the logins on all nodes, and waits for the hooks. It returns the state of each
// node, starting with this one. That is the state of the first login for which something is left to do there.
func (s *Service) AwaitNodes(ctx context.Context, logins []string) []control.AccountNode {
	deadline := time.Now().Add(hookWait)
	nodes := []control.AccountNode{{Node: s.opts.Node}}
	for _, peer := range s.opts.Network.PeerNames() {
		nodes = append(nodes, control.AccountNode{Node: peer})
	}

	var silent []string
	for _, login := range logins {
		states := s.awaitLogin(ctx, login, silent, deadline)
		for i := range nodes {
			node := &nodes[i]
			if state := states[node.Node]; state != "" && (node.State == "" || node.IsDone()) {
				node.State = state
			}
			if node.State == control.NodeNoAnswer {
				silent = append(silent, node.Node)
			}
		}
	}
	return nodes
}

// AwaitClearance is like AwaitNodes for the result of Clear. A program or a machine is cleared only on this node, so it
// also reports the peers on which its incident may be open.
func (s *Service) AwaitClearance(ctx context.Context, cleared Clearance) []control.AccountNode {
	nodes := s.AwaitNodes(ctx, cleared.Logins)
	for i := range nodes {
		node := &nodes[i]
		node.State = cmp.Or(node.State, control.NodeCleared)
		if node.IsDone() && len(cleared.Local) > 0 && slices.Contains(cleared.Elsewhere, node.Node) {
			node.State = control.NodeOpen
		}
	}
	return nodes
}

// awaitLogin returns the state of a login by node. It does not ask the silent peers.
func (s *Service) awaitLogin(ctx context.Context, login string, silent []string, deadline time.Time) map[string]string {
	states := map[string]string{}
	isSilent := func(peer string) bool { return slices.Contains(silent, peer) }
	peers := slices.DeleteFunc(s.opts.Network.PeerNames(), isSilent)

	for due := peers; ; {
		s.apply()
		record := s.records.Get(login).Record
		for i, state := range task.Map(due, func(peer string) string { return s.confirm(ctx, peer, login) }) {
			states[due[i]] = state
		}
		states[s.opts.Node] = s.state(login)

		// If a node has added thieves to the record, the others must apply it again.
		hasGrown := s.records.Get(login).AddsTo(record)
		due = slices.DeleteFunc(slices.Clone(peers), func(peer string) bool {
			return states[peer] != control.NodePending && (!hasGrown || states[peer] == control.NodeNoAnswer)
		})

		isDone := len(due) == 0 && !hasGrown && states[s.opts.Node] != control.NodePending
		if isDone || time.Now().After(deadline) || !task.Sleep(ctx, pollInterval) {
			return states
		}
	}
}

// confirm sends the record of a login to a peer, and returns its state there.
func (s *Service) confirm(ctx context.Context, peer, login string) string {
	response, err := s.exchange.Confirm(ctx, peer, s.records.Get(login).Record)
	if err != nil {
		return stateOfError(err)
	}
	return control.Printable(response.State)
}

// Thieves returns the clients that have lost their trust because of the thefts of the logins.
func (s *Service) Thieves(logins []string) (thieves []netip.Prefix) {
	for _, login := range logins {
		thieves = append(thieves, new(s.records.Get(login).Clear).Distrusted()...)
	}
	slices.SortFunc(thieves, netip.Prefix.Compare)
	return slices.Compact(thieves)
}

// AwaitLocks waits until the peers have acted on the lock of a login, if it has one.
func (s *Service) AwaitLocks(ctx context.Context, login string) {
	if s.records.Get(login).IsLocked() {
		s.AwaitNodes(ctx, []string{login})
	}
}
