package score

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/config/rules"
)

// This file lets the logins on other nodes of the cluster count on this one. A peer reports how many users log in from
// a source, without their names. The same users may log in on several nodes, so the highest count applies, and not the
// sum. Package cluster saves the counts, and passes them in again after a restart.

// peerUsers is the part of a sharedAddr that peers have reported.
type peerUsers struct {
	counts [2]uint8 // the highest count, by currentPeriod or previousPeriod

	creditDay uint8 // the last day on which these users earned credit, modulo 256
	credited  uint8 // how many of them did
}

func (p *peerUsers) count() int { return int(max(p.counts[currentPeriod], p.counts[previousPeriod])) }

// mayBeUserOfPeer reports whether the name that has just failed may be that of a user who logs in to a peer. On one
// host, a user's name does not count as new. Peers report no names, so each of their users stands for any one name.
func (site *siteProfile) mayBeUserOfPeer(src offenderState) bool {
	users := site.sharedAddrAt(src.key, src.updatedAt).peerUsers.count()

	// The count includes the name that has just failed, because that has no penalty yet.
	excused := src.history.names.countIf(loginName, src.updatedAt, func(n triedName) bool { return !n.penalized })
	return users > 0 && excused <= users
}

// LocalUsers returns the number of users who have logged in to this node from the source of a in the last few days.
func (s *Scorer) LocalUsers(a netip.Addr, now time.Time) int {
	return s.localUsers(s.keys.sourceKey(a), s.clock.seconds(now))
}

func (s *Scorer) localUsers(k sourceKey, at uint32) int {
	return s.site.sharedAddrAt(k, at).localUsers()
}

// SourcesWithLogins returns the sources that have had a login in the last few days, on this node or on a peer.
func (s *Scorer) SourcesWithLogins(now time.Time) (list []netip.Addr) {
	at := s.clock.seconds(now)
	for shared := range s.site.sharedAddrs.all {
		if shared.hasLogins && shared.isCurrent(at) {
			list = append(list, s.keys.prefix(shared.key).Addr())
		}
	}
	return list
}

// SetPeerUsers records the number of users who log in to a peer from the source of a. If one of them has just done so,
// the source earns the credit of a login, once for each user and day.
func (s *Scorer) SetPeerUsers(a netip.Addr, users uint8, isNew bool, now time.Time) {
	t := s.clock.timingAt(now)
	k := s.keys.sourceKey(a)
	table := &s.site.sharedAddrs
	if users == 0 || table.get(k) == nil && len(table.entries) >= maxSharedAddrs/8*7 {
		return // the last eighth of the table is left for this node's own clients
	}

	const isLogin = true
	shared := table.touch(k, isLogin, t.at, t.now)
	shared.advanceTo(t.at / sharedPeriodSeconds)
	reported := &shared.peerUsers
	reported.counts[currentPeriod] = max(reported.counts[currentPeriod], users)

	if today := uint8(t.at / secondsPerDay); reported.creditDay != today {
		reported.creditDay = today
		reported.credited = 0
	}
	if !isNew || users <= reported.credited {
		return
	}

	_, r, _ := s.sources.getOrCreate(k, t.at)
	s.sources.setUse(r, useProtected)
	s.rules.decay(r, t)
	s.rules.creditUsers(r, s.sources.history(r), int(users-reported.credited))
	r.renew(loginsAge)
	reported.credited = users
}

// creditUsers lowers a source's scores for the logins of n users on a peer.
func (rs *ruleSet) creditUsers(r *sourceRecord, hist *offenceHistory, n int) {
	const category = rules.CategoryBruteForce
	before := r.scores[category]
	rs.applyRule(r, hist, rules.LoginSuccess, float64(n), 1)
	rs.moveFloor(r, category, r.scores[category]-before)
	r.clearFloor(rules.CategoryProtocol)
	hist.clearOffendedInTrial()
}

// ForgetPeerUsers discards the counts of all peers, and the credit of the sources that have had no login on this node.
func (s *Scorer) ForgetPeerUsers() {
	for shared := range s.site.sharedAddrs.all {
		shared.peerUsers = peerUsers{}
	}

	for slot := range s.sources.usedSlots {
		if r := s.sources.recordAt(slot); r.loginCount == 0 && r.scores[rules.CategoryBruteForce] < 0 {
			r.scores[rules.CategoryBruteForce] = 0
			s.sources.dirty.add(slot)
		}
	}
}
