package gossip

import (
	"net/netip"
	"slices"
	"strings"
	"time"
)

// This file forgets the members that the operator has removed. A member that is merely down stays listed, because its
// filter keeps dropping packets. To tell the two apart, a node remembers which configured peer has listed each member.

// removalWindow is how long before a member goes down its removal from the config, or the clearing of its entries,
// still counts as a step of its removal.
const removalWindow = time.Hour

// SetPeers replaces Options.Peers. Members that only the former peers have listed are forgotten if they are down, or go
// down within an hour.
func (c *Cluster) SetPeers(list []string) error {
	r := c.rejoiner
	peers, err := parsePeers(list, r.defaultPort)
	if err != nil {
		return err
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	hash := configHash(c.opts.Name, peers)
	if hash == c.configHash {
		return nil
	}

	r.updateListingsLocked()
	for i, p := range peers {
		if old := r.findPeerLocked(p.id()); old != nil {
			peers[i] = old // keeps the result of its last lookup
		}
	}
	c.configHash = hash
	r.configuredPeers = peers
	r.peersChangedAt = time.Now()
	notify(r.peersSignal)
	return nil
}

// Forget forgets a member until it joins again, unless it is alive. It returns the entry of Options.Peers that still
// lists the member's name or address, or "".
func (c *Cluster) Forget(name string, addr netip.AddrPort) (listedAs string, isAlive bool) {
	isAlive = !c.members.forget(name)

	c.rejoiner.mu.Lock()
	defer c.rejoiner.mu.Unlock()
	if p := c.rejoiner.findListingLocked(name, addr); p != nil {
		listedAs = p.configText
	}
	return listedAs, isAlive
}

// forget removes a member. It returns false if the member is alive.
func (t *memberTable) forget(name string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if m := t.members[name]; m != nil && m.state == Alive {
		return false
	}

	delete(t.members, name)
	delete(t.restored, name)
	return true
}

// findPeerLocked returns the configured peer with the given ID, or nil.
func (r *rejoiner) findPeerLocked(id string) *configuredPeer {
	for _, p := range r.configuredPeers {
		if p.id() == id {
			return p
		}
	}
	return nil
}

// findListingLocked returns a configured peer that has a member's name or address, or nil.
func (r *rejoiner) findListingLocked(name string, addr netip.AddrPort) *configuredPeer {
	for _, p := range r.configuredPeers {
		if strings.EqualFold(p.host, name) || slices.Contains(p.addrs, addr) {
			return p
		}
	}
	return nil
}

// updateListingsLocked brings r.listedBy up to date, and returns the other members with their ListedBy set.
func (r *rejoiner) updateListingsLocked() []savedMember {
	members := r.members.save()
	listedBy := map[string]string{}
	for i := range members {
		m := &members[i]
		m.ListedBy = r.listedBy[m.Name]
		if p := r.findListingLocked(m.Name, m.Addr); p != nil {
			m.ListedBy = p.id()
		}
		listedBy[m.Name] = m.ListedBy
	}
	r.listedBy = listedBy
	return members
}

// forgetUnlisted forgets a member that is down if it was removed from the config, or if it has left a configured host
// name and its entries were cleared. Leaving the name is not enough: service discovery also drops a crashed node.
func (r *rejoiner) forgetUnlisted() {
	clearedAt := r.clearedAt()

	r.mu.Lock()
	defer r.mu.Unlock()
	awaitsLookup := func(p *configuredPeer) bool { return !p.isIP && p.resolvedAt.IsZero() }
	if slices.ContainsFunc(r.configuredPeers, awaitsLookup) {
		return // that name may list any member
	}

	for _, m := range r.updateListingsLocked() {
		if m.ListedBy == "" || r.findListingLocked(m.Name, m.Addr) != nil {
			continue
		}

		p := r.findPeerLocked(m.ListedBy)
		hasLeftConfig := p == nil
		hasLeftName := p != nil && !p.isIP && len(p.addrs) > 0
		wasCleared := clearedAt[m.Name].After(m.MissingSince.Add(-removalWindow))
		switch {
		case m.isAlive():
			if hasLeftConfig && time.Since(r.peersChangedAt) > removalWindow {
				delete(r.listedBy, m.Name) // it stays in the cluster, so a later failure must be reported
			}
		case hasLeftConfig, hasLeftName && wasCleared:
			r.members.forget(m.Name)
		}
	}
}
