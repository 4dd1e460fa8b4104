package flood

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/bpf"
)

const (
	penaltyThreshold = 40. // score from which an unknown client is not admitted during a flood
	// sourcePenaltyDuration is the longest time for which a source with a high score is not admitted. The penalty ends
	// earlier if the flood does.
	sourcePenaltyDuration = time.Hour
	maxLogLatency         = time.Second

	networkQuotaDivisor = 8  // one IPv6 /48 may hold at most 1/8 of all sessions of unknown clients
	minNetworkQuota     = 10 // number of sessions that one IPv6 /48 may always have

	// A network with too many sessions during a flood is not admitted for minNetworkPenalty. The time doubles with each
	// repeat, up to maxNetworkPenalty.
	minNetworkPenalty, maxNetworkPenalty = 4 * time.Second, 32 * time.Second
)

// penalties tracks the prefixes that the BPF program does not admit during a flood, regardless of the admission rate:
// sources with a high score, and networks with so many sessions that they would displace all other clients. Unlike a
// block, a penalty is not replicated to other nodes and ends with the flood.
type penalties struct {
	shield *bpf.Shield

	recentlyEnded []endedSession // recently ended sessions, oldest first
	byPrefix      map[netip.Prefix]penalty
}

type endedSession struct {
	source netip.Addr
	at     time.Time
}

type penalty struct {
	expiresAt time.Time
	duration  time.Duration
	offence   string // offence of a source (see control.Offence); empty for a network
}

// recordSessionEnd records that a session of an unknown client has ended.
func (ps *penalties) recordSessionEnd(source netip.Addr, now time.Time) {
	if len(ps.recentlyEnded) < maxTrackedSessions {
		ps.recentlyEnded = append(ps.recentlyEnded, endedSession{source, now})
	}
}

// popLoggedSources removes and returns the sources whose sessions ended long enough ago (maxLogLatency) to have
// appeared in the mail log.
func (ps *penalties) popLoggedSources(now time.Time) (list []netip.Addr) {
	n := 0
	for ; n < len(ps.recentlyEnded) && now.Sub(ps.recentlyEnded[n].at) >= maxLogLatency; n++ {
		list = append(list, ps.recentlyEnded[n].source)
	}
	ps.recentlyEnded = slices.Delete(ps.recentlyEnded, 0, n)
	return list
}

// add stops a source or network from being admitted for the given duration. For a network that was penalized before, it
// uses twice the previous duration instead.
func (ps *penalties) add(p netip.Prefix, duration time.Duration, offence string, now time.Time) error {
	if was, ok := ps.byPrefix[p]; ok && offence == "" {
		if now.Before(was.expiresAt) {
			return nil
		}
		duration = min(2*was.duration, maxNetworkPenalty)
	}
	pen := penalty{now.Add(duration), duration, offence}
	if ps.shield != nil {
		if err := ps.shield.Penalize(p, pen.expiresAt); err != nil {
			return err
		}
	}
	if ps.byPrefix == nil {
		ps.byPrefix = map[netip.Prefix]penalty{}
	}
	ps.byPrefix[p] = pen
	return nil
}

// networkOf returns the /48 of an IPv6 source, because an attacker may control the whole /48. It returns an IPv4 source
// unchanged, because an attacker rarely controls many IPv4 addresses.
func networkOf(source netip.Prefix) netip.Prefix {
	if source.Addr().Is4() {
		return source
	}
	return netip.PrefixFrom(source.Addr(), 48).Masked()
}

// overQuotaNetworks returns the IPv6 networks that have more than their share of the open and recently ended sessions
// of unknown clients.
func (ps *penalties) overQuotaNetworks(bySource map[netip.Prefix]*sourceSessions) (list []netip.Prefix) {
	uses, all := map[netip.Prefix]int{}, 0
	for source, g := range bySource {
		if g.class == unknownClient {
			uses[networkOf(source)] += len(g.sessions)
			all += len(g.sessions)
		}
	}
	for _, x := range ps.recentlyEnded {
		uses[networkOf(sourceOf(x.source))]++
		all++
	}
	for p, n := range uses {
		if p.Addr().Is6() && n > max(minNetworkQuota, all/networkQuotaDivisor) {
			list = append(list, p)
		}
	}
	return list
}

// clear removes all penalties.
func (ps *penalties) clear() error {
	ps.recentlyEnded = nil
	return ps.remove(slices.Collect(maps.Keys(ps.byPrefix)))
}

func (ps *penalties) remove(list []netip.Prefix) error {
	for _, p := range list {
		delete(ps.byPrefix, p)
	}
	if ps.shield == nil || len(list) == 0 {
		return nil
	}
	return ps.shield.RemovePenalties(list)
}

// lookup returns the active penalty of a source or of its network.
func (ps *penalties) lookup(source netip.Prefix, now time.Time) (pen penalty, ok bool) {
	for _, p := range []netip.Prefix{source, networkOf(source)} {
		if pen = ps.byPrefix[p]; now.Before(pen.expiresAt) {
			return pen, true
		}
	}
	return penalty{}, false
}

// countActive returns the number of penalties that have not expired.
func (ps *penalties) countActive(now time.Time) (n int) {
	for _, pen := range ps.byPrefix {
		if now.Before(pen.expiresAt) {
			n++
		}
	}
	return n
}

// penalize stops admitting sources whose recent sessions gave them a high score, and IPv6 networks that have too many
// sessions.
func (ctl *controller) penalize(bySource map[netip.Prefix]*sourceSessions, now time.Time) {
	ctl.mu.Lock()
	left := ctl.penalties.popLoggedSources(now)
	ctl.mu.Unlock()
	offences := map[netip.Prefix]string{}
	if len(left) > 0 {
		ctl.opts.WithScorer(func(score *score.Scorer) {
			for _, a := range left {
				if account, ok := score.Lookup(a, now); ok && account.Evidence.Score >= penaltyThreshold {
					offences[sourceOf(a)] = control.Offence(account.Cause, account.Evidence.Reason())
				}
			}
		})
	}
	ctl.mu.Lock()
	defer ctl.mu.Unlock()
	var err error
	for p, offence := range offences {
		if err == nil {
			err = ctl.penalties.add(p, sourcePenaltyDuration, offence, now)
		}
	}
	if ctl.state.AdmitShare < 1 {
		for _, p := range ctl.penalties.overQuotaNetworks(bySource) {
			if err == nil {
				err = ctl.penalties.add(p, minNetworkPenalty, "", now)
			}
		}
	}
	if err != nil && ctl.warnings.ShouldLog("flood penalties", time.Minute, now) {
		ctl.log.Warn("cannot apply flood penalties; offending clients are admitted like other unknown clients", "error", err)
	}
}

// liftPenalties removes the penalties of sources whose score has fallen below the threshold, usually because an
// operator has unblocked them on some node.
func (ctl *controller) liftPenalties(now time.Time) {
	ctl.mu.Lock()
	taken := slices.Collect(maps.Keys(ctl.penalties.byPrefix))
	ctl.mu.Unlock()
	ctl.opts.WithScorer(func(score *score.Scorer) {
		taken = slices.DeleteFunc(taken, func(p netip.Prefix) bool {
			account, ok := score.Lookup(p.Addr(), now)
			return p != sourceOf(p.Addr()) || ok && account.Evidence.Score >= penaltyThreshold
		})
	})
	ctl.mu.Lock()
	defer ctl.mu.Unlock()
	if err := ctl.penalties.remove(taken); err != nil {
		ctl.log.Warn("cannot lift flood penalties; some unblocked clients are delayed until the flood ends", "error", err)
	}
}

func (ctl *controller) clearPenalties() {
	ctl.mu.Lock()
	defer ctl.mu.Unlock()
	if err := ctl.penalties.clear(); err != nil {
		ctl.log.Warn("cannot clear flood penalties; some unknown clients may be delayed for up to an hour in the next flood", "error", err)
	}
}
