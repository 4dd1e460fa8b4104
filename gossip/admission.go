package gossip

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/mxshield/mxshield/agent/block"
)

// This file decides whether a node that is announced as alive may become a member.

// The number of members is limited, since an attacker with the cluster key can invent members. If invented names fill
// the table, real nodes must still be able to join. A node is therefore admitted beyond the limit if its host is
// authenticated, which means that it recently sent or answered a TCP stream encrypted with the cluster key. Unlike the
// address in a member's record, the address of a TCP stream cannot be invented. Even then, twice the limit is final.
const (
	maxMembers            = 256         // regular limit on members; the protocol is designed for up to 200
	maxOverflowPerHost    = 8           // members that one authenticated host may add beyond maxMembers
	authenticatedHostTTL  = time.Minute // how long after its last stream a host counts as authenticated
	maxAuthenticatedHosts = 256         // limit on the authenticated hosts that are remembered
)

// admit returns an error if a node that memberlist reports as alive must not become a member. If the table is full, it
// evicts a member that is not alive to make room.
func (t *memberTable) admit(n *memberlist.Node) error {
	addr := addrOf(n).Addr()
	switch {
	case !validName(n.Name):
		return fmt.Errorf("invalid node name %.80q", n.Name)
	case !validMemberAddr(addrOf(n)):
		return fmt.Errorf("invalid node address %s:%d", addr, n.Port)
	case len(n.Meta) > maxMetaSize:
		return fmt.Errorf("node metadata is too large (%d bytes)", len(n.Meta))
	case !hasExpectedVersions(n):
		return fmt.Errorf("unsupported memberlist protocol version %d (range %d to %d)", n.PCur, n.PMin, n.PMax)
	}

	t.mu.Lock()
	defer t.mu.Unlock()

	isMember := t.members[n.Name] != nil
	if isMember || len(t.members) < maxMembers {
		return nil
	}
	if evicted := t.evictLocked(); evicted {
		return nil
	}
	if t.allowsOverflowLocked(hostOf(addr)) {
		return nil
	}
	return fmt.Errorf("cluster size limit of %d nodes reached", maxMembers)
}

// hasExpectedVersions reports whether a node uses protocol version 2 and delegate version 0 of memberlist, as all
// mxshield nodes do. A single member with other versions would make memberlist reject every later state exchange.
func hasExpectedVersions(n *memberlist.Node) bool {
	const protocol = memberlist.ProtocolVersion2Compatible
	protocolOK := n.PMin <= protocol && n.PMax >= protocol && n.PCur == protocol
	delegateOK := n.DMin == 0 && n.DMax == 0 && n.DCur == 0
	return protocolOK && delegateOK
}

// evictLocked removes one member to make room. It returns false if all members are alive.
func (t *memberTable) evictLocked() bool {
	var victim *member
	for _, m := range t.members {
		if m.state == Alive || m.node.Name == t.selfName {
			continue
		}
		if victim == nil || m.evictedBefore(victim) {
			victim = m
		}
	}

	if victim == nil {
		return false
	}
	delete(t.members, victim.node.Name)
	return true
}

// evictedBefore orders the members that are not alive: those that left come first, and then the longest missing.
func (m *member) evictedBefore(other *member) bool {
	if m.state != other.state {
		return m.state == Left
	}
	return m.stateSince.Before(other.stateSince)
}

// allowsOverflowLocked reports whether a host may add a member although the table is full.
func (t *memberTable) allowsOverflowLocked(host netip.Addr) bool {
	authenticated := time.Since(t.authenticatedAt[host]) <= authenticatedHostTTL
	if !authenticated || len(t.members) >= 2*maxMembers {
		return false
	}

	added := 0
	for _, m := range t.members {
		if m.addedWhenFull && hostOf(m.addr().Addr()) == host {
			added++
		}
	}
	return added < maxOverflowPerHost
}

// recordAuthenticated records that the host at address a holds the cluster key.
func (t *memberTable) recordAuthenticated(a netip.Addr) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.authenticatedAt[hostOf(a)] = time.Now()
	if len(t.authenticatedAt) <= maxAuthenticatedHosts {
		return
	}

	oldest := hostOf(a)
	for host, at := range t.authenticatedAt {
		if at.Before(t.authenticatedAt[oldest]) {
			oldest = host
		}
	}
	delete(t.authenticatedAt, oldest)
}

// hostOf maps an address to the host that it belongs to: an IPv4 address or an IPv6 /64.
func hostOf(a netip.Addr) netip.Addr { return block.SourceOf(a, block.SourceBits6).Addr() }
