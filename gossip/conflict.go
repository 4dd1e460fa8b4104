package gossip

import (
	"context"
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

// This file handles a node name that is announced with two addresses, for example "mx2" at 192.0.2.2 and then at
// 192.0.2.7. memberlist keeps the first address until that member fails or leaves, and ignores the second. There are
// two causes, and the nodes tell them apart by contacting both addresses:
//
//   - Both are in use, so two nodes have the same name. This is reported to the operator, and the first node remains
//     the member.
//   - Only the second is in use, so the node has moved before its failure was detected. It then reclaims its name: it
//     tells each peer that the member at the old address has left, and joins again. In case that fails, the
//     peers also contact the new address as soon as the old one has failed.

const (
	// Two nodes with the same name that cannot reach each other would keep reclaiming it. A node therefore reclaims its
	// name at most maxReclaims times in reclaimWindow, and then reports a duplicate name.
	maxReclaims   = 3
	reclaimWindow = 5 * time.Minute
)

// addrConflict describes a second address that was announced for a member's name.
type addrConflict struct {
	addr      netip.AddrPort // the zero value if there is no conflict
	duplicate bool           // true if two nodes were found to use the name
	nextCheck time.Time      // zero means at the next opportunity
}

// conflictCheck is a conflict that is due to be checked.
type conflictCheck struct {
	name   string
	listed netip.AddrPort // the address that this node has for the member
	alive  bool           // true if the member is alive at that address
	other  netip.AddrPort // the second address
}

// conflictResolver checks the conflicts in the member table.
type conflictResolver struct {
	cluster *Cluster

	// Only the check of this node's own name uses these fields.
	reclaims     int // number of reclaims since firstReclaim
	firstReclaim time.Time
}

// resolveDue checks the conflicts that are due, concurrently, and waits for the results. Call it periodically.
func (r *conflictResolver) resolveDue(ctx context.Context, now time.Time) {
	var wg sync.WaitGroup
	for _, check := range r.cluster.members.dueConflicts(now) {
		wg.Go(func() { r.resolve(ctx, check) })
	}
	wg.Wait()
}

// resolve checks one conflict and stores the result. It logs a duplicate name when it is first found.
func (r *conflictResolver) resolve(ctx context.Context, check conflictCheck) {
	c := r.cluster
	var result addrConflict
	if check.name == c.opts.Name {
		result = r.checkOwnName(ctx, check)
	} else {
		result = r.checkPeerName(ctx, check)
	}

	if result.duplicate {
		result.nextCheck = time.Now().Add(c.tuning.rejoinInterval)
	}
	newDuplicate := c.members.updateConflict(check, result)
	if newDuplicate {
		c.log.Warn("duplicate node name", "node", check.name, "address", check.listed, "other", check.other)
	}
}

// checkPeerName checks a conflict about a peer's name. It returns the conflict that remains, or the zero value.
func (r *conflictResolver) checkPeerName(ctx context.Context, check conflictCheck) addrConflict {
	if !r.isInUse(check.name, check.other) {
		return addrConflict{}
	}
	if check.alive {
		bothInUse := r.isInUse(check.name, check.listed)
		return addrConflict{addr: check.other, duplicate: bothInUse}
	}

	// The member is gone from the listed address, so invite it from the other one. If that succeeds,
	// memberTable.update removes the conflict.
	_ = r.cluster.rejoiner.joinWithLimit(ctx, check.name, check.other)
	return addrConflict{addr: check.other, nextCheck: time.Now().Add(r.cluster.tuning.rejoinInterval)}
}

// checkOwnName checks a conflict about this node's name. It returns the conflict that remains, or the zero value.
func (r *conflictResolver) checkOwnName(ctx context.Context, check conflictCheck) addrConflict {
	if time.Since(r.firstReclaim) > reclaimWindow {
		r.reclaims = 0
		r.firstReclaim = time.Now()
	}

	if r.reclaims >= maxReclaims || r.isInUse(check.name, check.other) {
		return addrConflict{addr: check.other, duplicate: true}
	}
	hadOldAddr := r.reclaimName(ctx, check.other)
	if !hadOldAddr {
		return addrConflict{}
	}
	r.reclaims++
	return addrConflict{addr: check.other} // the next check verifies that all peers have the new address
}

// isInUse reports whether a node with the given name runs at an address and advertises it. A response alone does not
// show that, because a node that has moved to another address of its host still responds at the old one. A failed
// request is repeated once.
func (r *conflictResolver) isInUse(name string, at netip.AddrPort) bool {
	for range 2 {
		if err := r.cluster.transport.ping(name, at); err != nil {
			continue
		}
		record, err := r.cluster.transport.fetchRecord(at, name)
		if err == nil {
			return record.addr() == at
		}
	}
	return false
}

// reclaimName makes all live peers list this node at its current address instead of old. It reports whether any peer
// had the old address.
func (r *conflictResolver) reclaimName(ctx context.Context, old netip.AddrPort) bool {
	c := r.cluster
	var wg sync.WaitGroup
	var mu sync.Mutex
	var outdated []memberlist.Node // peers that do not list this node at its current address
	hadOldAddr := false            // true if any of them listed this node at old

	// Ask each peer for its record of this node. Send a record with the old address back in the state "left".
	for _, name := range c.Peers() {
		peer, ok := c.members.liveNode(name)
		if !ok {
			continue
		}
		wg.Go(func() {
			record, err := c.transport.fetchRecord(addrOf(&peer), c.opts.Name)
			if err != nil {
				return
			}
			isListed := holdsName(record.State) // as alive or suspected
			if isListed && record.addr() == c.Addr() {
				return
			}

			hasOldAddr := isListed && record.addr() == old
			if hasOldAddr {
				record.State = memberlist.StateLeft
				_ = c.transport.sendRecord(addrOf(&peer), record) // after an error, the next check sends it again
			}

			mu.Lock()
			defer mu.Unlock()
			outdated = append(outdated, peer)
			hadOldAddr = hadOldAddr || hasOldAddr
		})
	}

	// Join only after all peers have dropped the old address. Otherwise one of them could gossip it again.
	wg.Wait()
	for _, peer := range outdated {
		wg.Go(func() { _ = c.rejoiner.joinWithLimit(ctx, peer.Name, addrOf(&peer)) })
	}
	wg.Wait()

	if hadOldAddr {
		c.log.Info("announced this node's new address to the peers", "address", c.Addr(), "previous", old)
	}
	return hadOldAddr
}

// recordConflict records that a member's name was announced with another address. A confirmed duplicate is not
// replaced.
func (t *memberTable) recordConflict(name string, other netip.AddrPort) {
	t.mu.Lock()
	defer t.mu.Unlock()

	m := t.members[name]
	if m == nil || m.conflict.duplicate {
		return
	}
	if m.addr() != other && validMemberAddr(other) {
		m.conflict = addrConflict{addr: other}
	}
}

// dueConflicts returns the conflicts whose next check is due.
func (t *memberTable) dueConflicts(now time.Time) (list []conflictCheck) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for name, m := range t.members {
		if m.conflict.addr.IsValid() && !now.Before(m.conflict.nextCheck) {
			list = append(list, conflictCheck{
				name:   name,
				alive:  m.state == Alive,
				listed: m.addr(),
				other:  m.conflict.addr,
			})
		}
	}
	return list
}

// updateConflict stores the result of a check, unless the conflict has changed in the meantime. It reports whether the
// result is a newly found duplicate.
func (t *memberTable) updateConflict(check conflictCheck, result addrConflict) (newDuplicate bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	m := t.members[check.name]
	if m == nil || m.conflict.addr != check.other {
		return false
	}

	newDuplicate = result.duplicate && !m.conflict.duplicate
	m.conflict = result
	return newDuplicate
}
