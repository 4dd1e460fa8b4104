package gossip

import (
	"cmp"
	"encoding/json"
	"maps"
	"net/netip"
	"slices"
	"time"
)

// This file keeps the addresses of members across restarts, so that a node finds the cluster while its configured
// peers are down. A saved member is only an address to contact. It is not listed as a member until it responds.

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
}

func (m *member) saved() savedMember {
	return savedMember{Name: m.node.Name, Addr: m.addr(), Left: m.state == Left, MissingSince: m.missingSince}
}

// State returns the names and addresses of the other members, for Options.State of the next Open. The result changes
// only when the membership does. Call it before Leave: of two nodes that stop at the same time, at least one then saves
// the other as alive.
func (c *Cluster) State() []byte {
	b, _ := json.Marshal(c.members.save()) // cannot fail for this type
	return b
}

// save returns the members to store. The live ones come first, followed by those that were alive most recently.
func (t *memberTable) save() []savedMember {
	t.mu.Lock()
	defer t.mu.Unlock()
	list := slices.Collect(maps.Values(t.restored))
	for name, m := range t.members {
		if name != t.selfName {
			list = append(list, m.saved())
		}
	}
	slices.SortFunc(list, func(a, b savedMember) int {
		return cmp.Or(
			cmp.Compare(boolToInt(b.MissingSince.IsZero()), boolToInt(a.MissingSince.IsZero())),
			b.MissingSince.Compare(a.MissingSince),
			cmp.Compare(a.Name, b.Name),
		)
	})
	return list[:min(len(list), maxSavedMembers)]
}

// restore loads the result of Cluster.State. It skips invalid members.
func (t *memberTable) restore(state []byte) error {
	if len(state) == 0 {
		return nil
	}
	var list []savedMember
	if err := json.Unmarshal(state, &list); err != nil {
		return err
	}
	now := t.trustedTime()
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, m := range list[:min(len(list), maxSavedMembers)] {
		if !validName(m.Name) || m.Name == t.selfName || !validMemberAddr(m.Addr) {
			continue
		}
		if m.MissingSince.IsZero() || m.MissingSince.After(now) {
			m.MissingSince = now
		}
		t.restored[m.Name] = m
	}
	return nil
}

// trustedTime returns the time by which missing members age, in the form in which it is stored.
func (t *memberTable) trustedTime() time.Time { return t.trustedNow().UTC().Truncate(time.Second) }

// expireMissing forgets the members that have been missing for longer than missingMemberTTL.
func (t *memberTable) expireMissing() {
	t.mu.Lock()
	defer t.mu.Unlock()
	oldest := t.trustedTime().Add(-missingMemberTTL)
	maps.DeleteFunc(t.restored, func(_ string, m savedMember) bool { return m.MissingSince.Before(oldest) })
	for name, m := range t.members {
		if name != t.selfName && m.state != Alive && m.missingSince.Before(oldest) {
			t.removeLocked(m)
		}
	}
}

// forgetRestoredLeft forgets the members that had left before this node started and have not returned.
func (t *memberTable) forgetRestoredLeft() {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.restored, func(_ string, m savedMember) bool { return m.Left })
}

// missing returns the members that failed, left, or have not been seen since this node started.
func (t *memberTable) missing() []savedMember {
	return slices.DeleteFunc(t.save(), func(m savedMember) bool { return m.MissingSince.IsZero() })
}
