package flood

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
)

const (
	// If at most maxDominantSources sources hold most sessions of unknown clients, they may be proxies and not a flood.
	maxDominantSources = 8
	// With fewer than minSessionsForDominance sessions of unknown clients, one source alone must hold most of them to
	// be treated as a possible proxy.
	minSessionsForDominance = 20
	dominanceWarnDelay      = 5 * time.Second // how long a few sources must hold most sessions before the status warns
	maxTrackedSessions      = 1 << 14         // maximum number of closed sessions that are remembered
)

// sourceSessions holds the open sessions of one source.
type sourceSessions struct {
	class       clientClass
	maxSessions int // session limit if the source is an unknown client; 0 selects the default
	sessions    []sessions.Session
}

// sampleSessions summarizes the sessions and groups them by source. Exempt sources are omitted from bySource.
func (ctl *controller) sampleSessions(all []sessions.Session) (c Sample, bySource map[netip.Prefix]*sourceSessions) {
	bySource = map[netip.Prefix]*sourceSessions{}
	for _, s := range all {
		if slices.ContainsFunc(ctl.opts.Config.Exempt, func(p netip.Prefix) bool { return p.Contains(s.Local) }) {
			continue // the client connected to a local address that the config excludes from protection
		}
		if ctl.opts.IsResponding(s.Peer.Addr()) {
			continue // the agent itself is rejecting this client, so no mail server process is occupied
		}
		addToSample(&c, s)
		kind := ctl.classify(s.Peer.Addr())
		if kind == exemptClient {
			continue
		}
		source := sourceOf(s.Peer.Addr())
		g := bySource[source]
		if g == nil {
			g = &sourceSessions{class: kind, maxSessions: ctl.group.maxSessions}
			bySource[source] = g
		}
		if wait := ctl.processLimit.GreetWait; isBeingScreened(s, wait) {
			s.IdleTime = max(0, s.IdleTime-wait)
		}
		g.sessions = append(g.sessions, s)
		if g.class == unknownClient {
			c.UnknownClientSessions++
		}
	}
	few, now := hasDominantSources(bySource, c.UnknownClientSessions), time.Now()
	if !few || c.Queued == 0 {
		ctl.fewSourcesDominateSince = time.Time{}
	} else if ctl.fewSourcesDominateSince.IsZero() {
		ctl.fewSourcesDominateSince = now
	}
	ctl.mu.Lock()
	defer ctl.mu.Unlock()
	ctl.stats.Few = !ctl.fewSourcesDominateSince.IsZero() && now.Sub(ctl.fewSourcesDominateSince) >= dominanceWarnDelay
	ctl.stats.Served, ctl.stats.Waiting, ctl.stats.Strangers = c.Accepted, c.Queued, c.UnknownClientSessions
	if few && !ctl.state.Active() {
		c.UnknownClientSessions = 0
	}
	return c, bySource
}

func addToSample(c *Sample, s sessions.Session) {
	if !s.Accepted {
		c.Queued++
		return
	}
	c.Accepted++
	if s.IdleTime == 0 {
		c.AwaitingReply++
	}
	if s.SinceLastReply <= RecentReplyWindow {
		c.RecentlyReplied++
	}
}

// hasDominantSources reports whether a few sources hold most of the sessions of unknown clients.
func hasDominantSources(bySource map[netip.Prefix]*sourceSessions, unknown int) bool {
	var sizes []int
	for _, g := range bySource {
		if g.class == unknownClient {
			sizes = append(sizes, len(g.sessions))
		}
	}
	slices.Sort(sizes)
	few, topSessions := maxDominantSources, 0
	if unknown < minSessionsForDominance {
		few = 1
	}
	for _, n := range sizes[max(0, len(sizes)-few):] {
		topSessions += n
	}
	return 2*topSessions > unknown
}

// startCountingSessionEnds starts a goroutine that counts the ended sessions of unknown clients until the flood is
// over.
func (ctl *controller) startCountingSessionEnds(ctx context.Context) {
	ctx, ctl.stopCountingSessionEnds = context.WithCancel(ctx)
	ctl.endedSessionCount.Store(0)
	ctl.mu.Lock()
	ctl.evicted = map[sessions.ID]struct{}{}
	ctl.mu.Unlock()
	ctl.wg.Go(func() {
		err := ctl.opts.Containers.Sessions().WatchEnded(ctx, ctl.group.ports, func(id sessions.ID, a netip.Addr) {
			ctl.handleSessionEnd(id, a)
		})
		if err != nil {
			ctl.log.Warn("cannot measure the mail server's throughput; unknown clients get a share of its processes instead", "error", err)
		}
	})
}

func (ctl *controller) handleSessionEnd(id sessions.ID, source netip.Addr) {
	evicted := ctl.popEvicted(id)
	if ctl.classify(source) != unknownClient {
		return
	}
	if !evicted {
		ctl.endedSessionCount.Add(1)
	}
	ctl.mu.Lock()
	defer ctl.mu.Unlock()
	ctl.penalties.recordSessionEnd(source, time.Now())
}

// evict closes the given sessions. They are not counted as sessions that the server completed.
func (ctl *controller) evict(list []sessions.Session) {
	if exempt := ctl.opts.Config.Exempt; len(exempt) > 0 { // sampleSessions does not see the public address of a container
		list = slices.DeleteFunc(list, func(s sessions.Session) bool {
			a := s.PublicAddr()
			return slices.ContainsFunc(exempt, func(p netip.Prefix) bool { return p.Contains(a) })
		})
	}
	ctl.recordEvicted(list)
	n, err := sessions.Close(list)
	if err != nil && ctl.warnings.ShouldLog("flood end", time.Minute, time.Now()) {
		ctl.log.Warn("cannot close the connections of unknown clients", "error", err)
	}
	ctl.mu.Lock()
	defer ctl.mu.Unlock()
	ctl.stats.Ended += uint64(n)
}

// recordEvicted remembers the sessions that the agent closes until the kernel reports their end, which normally takes
// only a moment. The set has a size limit, because a report may never arrive: it can be lost, or the session may
// already have ended.
func (ctl *controller) recordEvicted(list []sessions.Session) {
	ctl.mu.Lock()
	defer ctl.mu.Unlock()
	if len(ctl.evicted) > maxTrackedSessions {
		clear(ctl.evicted)
	}
	for i := range list {
		ctl.evicted[list[i].ID] = struct{}{}
	}
}

// popEvicted reports whether the agent closed the session, and forgets the session.
func (ctl *controller) popEvicted(id sessions.ID) bool {
	ctl.mu.Lock()
	defer ctl.mu.Unlock()
	_, was := ctl.evicted[id]
	delete(ctl.evicted, id)
	return was
}
