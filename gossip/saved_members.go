package gossip

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"
)

// This file keeps the members across restarts. A node then finds the cluster while its configured peers are down, and
// still lists a member that is down, whose filter may be dropping packets. A member that left may have been removed for
// good, so it is listed after a restart only if it is a configured peer.
//
// The config decides to which cluster a node belongs. Saved members are therefore valid only if the node starts with
// the name and configured peers that it last had. Otherwise, a host that was cloned from a node and given another
// config would join the original's cluster.

const (
	// missingMemberTTL is how long a member that failed or left is contacted before it is forgotten. All automatic
	// blocks that it holds have expired by then, so it can rejoin as a new member.
	missingMemberTTL = 7 * 24 * time.Hour
	maxSavedMembers  = 2 * maxMembers
)

// savedMember is the stored form of a member.
type savedMember struct {
	Name string         `json:"name"`
	Addr netip.AddrPort `json:"addr"`
	Left bool           `json:"left,omitempty"`
	// MissingSince is the trusted time at which the member stopped being alive. It is zero for a live member, so the
	// time during which this node is stopped does not count against that member.
	MissingSince time.Time `json:"missing_since,omitzero"`
	// Config is the configHash of the node that saved the member. It may be missing.
	Config string `json:"config,omitempty"`
	// ListedBy is the ID of the configured peer that last listed the member. It may be missing.
	ListedBy string `json:"listed_by,omitempty"`
	// SharesAddr is member.sharesAddr.
	SharesAddr bool `json:"shares_addr,omitempty"`

	// These fields hold what the member last advertised. They may be missing.
	Keys   []KeyID `json:"keys,omitempty"`
	DryRun bool    `json:"dry_run,omitempty"`
	Off    bool    `json:"off,omitempty"`
}

// isAlive reports whether the member was alive when it was saved.
func (m savedMember) isAlive() bool { return m.MissingSince.IsZero() }

// wasRemoved reports whether the member has left and is not at any of the addresses of the configured peers.
func (m savedMember) wasRemoved(configured []netip.AddrPort) bool {
	return m.Left && !slices.Contains(configured, m.Addr)
}

// State returns the other members, for Options.State of the next Open. The result changes only with them or the config.
// Call it before Leave: of two nodes that stop at the same time, at least one then saves the other as alive.
func (c *Cluster) State() []byte {
	c.rejoiner.mu.Lock()
	defer c.rejoiner.mu.Unlock()

	list := c.rejoiner.updateListingsLocked()
	for i := range list {
		list[i].Config = c.configHash
	}

	b, _ := json.Marshal(list) // cannot fail for this type
	return b
}

// restoreMembers loads Options.State, unless it was saved with another node name or other configured peers.
func (c *Cluster) restoreMembers(peers []*configuredPeer) {
	if len(c.opts.State) == 0 {
		return
	}

	var list []savedMember
	if err := json.Unmarshal(c.opts.State, &list); err != nil {
		c.log.Warn("cannot read the saved addresses of the members; contacting only the configured peers", "error", err)
		return
	}

	// All members are saved with the same config, so one match is enough.
	matchesConfig := func(m savedMember) bool {
		if m.Config != "" {
			return m.Config == c.configHash
		}
		// Without a hash, only a member that is also a configured peer shows that this is still the same cluster.
		return slices.ContainsFunc(peers, func(p *configuredPeer) bool { return slices.Contains(p.addrs, m.Addr) })
	}
	if slices.ContainsFunc(list, matchesConfig) {
		c.members.restore(list)
		for _, m := range list {
			c.rejoiner.listedBy[m.Name] = m.ListedBy
		}
	} else if len(list) > 0 {
		c.log.Info("the saved members do not match the node name and peers in the config; " +
			"contacting only the configured peers")
	}
}

// configHash identifies a node name and a set of configured peers, regardless of their order.
func configHash(name string, peers []*configuredPeer) string {
	var list []string
	for _, p := range peers {
		list = append(list, p.id())
	}
	slices.Sort(list)

	sum := sha256.Sum256(fmt.Append(nil, name, list))
	return hex.EncodeToString(sum[:8])
}

// save returns the members to store. The live ones come first, followed by those that were alive most recently.
func (t *memberTable) save() []savedMember {
	t.mu.Lock()
	defer t.mu.Unlock()

	list := slices.Collect(maps.Values(t.restored))
	for name, m := range t.members {
		if name != t.selfName {
			list = append(list, savedMember{
				Name:         name,
				Addr:         m.addr(),
				Left:         m.state == Left,
				MissingSince: m.missingSince,
				SharesAddr:   m.sharesAddr,
				Keys:         m.meta.keys,
				DryRun:       m.meta.features&featureDryRun != 0,
				Off:          m.meta.features&featureOff != 0,
			})
		}
	}

	slices.SortFunc(list, func(a, b savedMember) int {
		aAlive, bAlive := a.isAlive(), b.isAlive()
		switch {
		case aAlive && !bAlive:
			return -1
		case bAlive && !aAlive:
			return 1
		}
		return cmp.Or(b.MissingSince.Compare(a.MissingSince), cmp.Compare(a.Name, b.Name))
	})
	return list[:min(len(list), maxSavedMembers)]
}

// restore adds the members that an earlier run has saved, as missing until they respond. It skips invalid ones.
func (t *memberTable) restore(list []savedMember) {
	now := t.trustedTime()

	t.mu.Lock()
	defer t.mu.Unlock()
	for _, m := range list[:min(len(list), maxSavedMembers)] {
		if !validName(m.Name) || m.Name == t.selfName || !validMemberAddr(m.Addr) {
			continue
		}
		if m.isAlive() || m.MissingSince.After(now) {
			m.MissingSince = now
		}
		t.restored[m.Name] = m
	}
}

// trustedTime returns the time by which missing members age, in the form in which it is stored.
func (t *memberTable) trustedTime() time.Time { return t.trustedNow().UTC().Truncate(time.Second) }

// expireMissing forgets the members that have been missing for longer than missingMemberTTL.
func (t *memberTable) expireMissing() {
	t.mu.Lock()
	defer t.mu.Unlock()

	cutoff := t.trustedTime().Add(-missingMemberTTL)
	maps.DeleteFunc(t.restored, func(_ string, m savedMember) bool { return m.MissingSince.Before(cutoff) })
	for name, m := range t.members {
		if name != t.selfName && m.state != Alive && m.missingSince.Before(cutoff) {
			delete(t.members, name)
		}
	}
}

// forgetRemoved forgets the members that were removed before this node started.
func (t *memberTable) forgetRemoved(configured []netip.AddrPort) {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.restored, func(_ string, m savedMember) bool { return m.wasRemoved(configured) })
}

// describeRestoredLocked describes the saved members that have neither responded nor been removed.
func (t *memberTable) describeRestoredLocked(configured []netip.AddrPort) (list []Member) {
	for _, m := range t.restored {
		if m.wasRemoved(configured) {
			continue
		}

		entry := Member{
			Name:       m.Name,
			Addr:       m.Addr.String(),
			State:      Failed,
			Since:      m.MissingSince,
			DryRun:     m.DryRun,
			Off:        m.Off,
			isRestored: true,
		}
		if m.Left {
			entry.State = Unreached // it may have been started while this node was stopped
		}
		entry.setKeys(m.Keys)
		list = append(list, entry)
	}
	return list
}

// missing returns the members that failed, left, or have not been seen since this node started.
func (t *memberTable) missing() []savedMember {
	return slices.DeleteFunc(t.save(), savedMember.isAlive)
}
