package outcomes

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/score"
)

// This file takes the place of package cluster.

// A member is a node of a cluster.
type member struct {
	*node
	peers      []*member
	lastReport time.Time
}

// newCluster returns three nodes that are each other's peers.
func newCluster(client netip.Addr, installed time.Time, seed uint64) (nodes []*node) {
	const isClustered = true
	var members []*member
	for i := range uint64(3) {
		n := newNamedNode(fmt.Sprint("mx", i+1), isClustered, client, installed, seed+i<<32)
		n.engine.RecordSavedPeer()
		nodes = append(nodes, n)
		members = append(members, &member{node: n})
	}

	for i, m := range members {
		m.peers = slices.Concat(members[:i], members[i+1:])
		m.afterStep = m.share
	}
	return nodes
}

// share passes the effects of a step to the peers.
func (m *member) share(in engine.Input) {
	effects := m.effects // further steps overwrite them
	m.shareEntries(&effects)
	if effects.ExemptionsChanged {
		m.refreshExemptions()
	}

	m.shareAllowances()

	switch in := in.(type) {
	case engine.Tick:
		if m.now.Minute() == 0 && m.now.After(start.Add(-day)) { // earlier ones would only take time
			m.refreshExemptions()
			m.shareKnownSender(m.client)
		}
	case engine.Event:
		if effects.ShareKnownSender {
			m.shareKnownSender(in.Source)
		}
		if effects.ShareScore {
			m.askForScores(in.Source)
		}
	}
}

func (m *member) shareEntries(effects *engine.Effects) {
	var entries engine.PeerEntries
	for i := range effects.Decisions {
		if decision := &effects.Decisions[i]; decision.Gate == nil {
			entries = append(entries, decision.Result.Entry)
		}
	}
	for _, lift := range effects.Lifts {
		entries = append(entries, lift.Entry)
	}

	for _, entry := range entries {
		for _, peer := range m.peers {
			if _, err := peer.table.Merge(entry, peer.now); err != nil {
				panic(err)
			}
			peer.step(engine.PeerEntries{entry})
		}
	}
}

// shareAllowances delays the reports by up to a second while the node is busy. The agent sends them more often.
func (m *member) shareAllowances() {
	if m.now.Sub(m.lastReport) < time.Second {
		return
	}
	reports := m.engine.TakeAllowanceReports()
	if len(reports) == 0 {
		return
	}

	m.lastReport = m.now
	for _, peer := range m.peers {
		peer.step(engine.AllowanceReports(reports))
	}
}

func (m *member) shareKnownSender(a netip.Addr) {
	if !m.history.Activity(a, m.now).IsLocallyKnownSender() {
		return
	}
	for _, peer := range m.peers {
		peer.history.Senders.MergeFromPeer([]netip.Addr{a}, m.now)
	}
}

func (m *member) askForScores(client netip.Addr) {
	const maxPointsOfPeer = 50
	var sum score.SharedScore
	for _, peer := range m.peers {
		local, _ := peer.history.LocalScore(client, m.now)
		sum.Points += min(local.Points, maxPointsOfPeer)
		sum.Accepted += local.Accepted
		sum.Names |= local.Names
	}
	m.step(engine.PeerScore{Client: client, SharedScore: sum, JustAsked: true})
}

func (m *member) refreshExemptions() {
	if err := m.table.SetNever(m.engine.Exemptions(m.now), m.now); err != nil {
		panic(err)
	}
}
