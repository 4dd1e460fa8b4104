package flood

import (
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
	"github.com/mxshield/mxshield/bpf"
)

const (
	// If at most maxDominantSources sources hold most sessions of unknown clients, they may be proxies and not a flood.
	maxDominantSources = 8
	// With fewer than minSessionsForDominance sessions of unknown clients, one source alone must hold most of them to
	// be treated as a possible proxy.
	minSessionsForDominance = 20
	dominanceWarnDelay      = 5 * time.Second // how long a few sources must hold most sessions before the status warns
)

// A session is a connection to the mail server in one sample.
type session struct {
	sessions.Session
	source    netip.Prefix
	class     clientClass
	process   bpf.ProcessState
	turn      turn
	screened  bool // the client is in postscreen's greet wait
	name      nameKind
	*progress // set only for unknown clients, and only during a flood
}

// sampleSessions summarizes the sessions, and returns those that occupy the mail server.
func (ctl *controller) sampleSessions(all []sessions.Session) (c Sample, list []*session) {
	unknownBySource := map[netip.Prefix]int{}
	for i := range all {
		s := &session{Session: all[i], source: sourceOf(all[i].Peer.Addr())}
		if ctl.isExemptAddr(s.Local) {
			continue
		}
		if ctl.opts.IsResponding(s.Peer.Addr()) {
			continue // the agent itself is rejecting this client, so no mail server process is occupied
		}
		s.class = ctl.classify(s.Peer.Addr())
		process, err := s.ProcessState()
		if err != nil && ctl.group.scope == bpf.ScopeMX {
			ctl.recordProbeError(err)
		}
		s.interpret(process, ctl.processLimit.GreetWait)
		c.add(s)
		list = append(list, s)
		if s.class == unknownClient {
			unknownBySource[s.source]++
		}
	}
	c.Full = ctl.isFull(c.load())
	few, now := hasDominantSources(unknownBySource), time.Now()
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
	return c, list
}

// isExemptAddr reports whether the config excludes a local address from protection.
func (ctl *controller) isExemptAddr(local netip.Addr) bool {
	return slices.ContainsFunc(ctl.opts.Config.Exempt, func(p netip.Prefix) bool { return p.Contains(local) })
}

func (c *Sample) add(s *session) {
	if s.class == unknownClient {
		c.UnknownClientSessions++
	}
	if !s.Accepted {
		c.Queued++
		return
	}
	c.Accepted++
	if s.screened {
		c.Screened++
	}
	if s.turn != clientTurn {
		c.AwaitingReply++
	}
	if s.SinceLastReply <= RecentReplyWindow {
		c.RecentlyReplied++
	}
}

// hasDominantSources reports whether a few sources hold most sessions, given the number of sessions of each.
func hasDominantSources(bySource map[netip.Prefix]int) bool {
	var sizes []int
	unknown := 0
	for _, n := range bySource {
		sizes = append(sizes, n)
		unknown += n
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

// evict starts to close the given sessions, except for exempt ones, and returns those that it closes.
func (ctl *controller) evict(list []*session) (closed []*session) {
	for _, s := range list {
		// sampleSessions does not see the public address of a container.
		if len(ctl.opts.Config.Exempt) > 0 && ctl.isExemptAddr(s.PublicAddr()) {
			continue
		}
		ctl.opts.Closer.Close(&s.Session)
		closed = append(closed, s)
	}
	ctl.mu.Lock()
	defer ctl.mu.Unlock()
	ctl.stats.Ended += uint64(len(closed))
	return closed
}
