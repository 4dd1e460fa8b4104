package flood

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/bpf"
)

// A session is a connection to the mail server in one sample. It adds what flood control has found out to the kernel's
// data. Only its progress is carried over to the next sample.
type session struct {
	sessions.Session
	source    netip.Prefix // the client's IPv4 address or IPv6 /64
	class     clientClass
	process   bpf.ProcessState // what the server's process is doing
	turn      turn             // which side must send next
	screened  bool             // the client is in postscreen's greet wait
	name      nameKind         // whether the client has a mail server's name, if it has been looked up
	*progress                  // set by progressTracker.update
}

// silence returns the time since either side last sent data.
func (s *session) silence() time.Duration { return min(s.SinceLastReply, s.SinceReceived) }

// currentPriority returns the priority of a session's client. Unlike the priority with which it was admitted, it
// includes a mail server's name that was found later.
func (s *session) currentPriority() bpf.Priority {
	if s.name == serverName && s.priority == bpf.PriorityNormal {
		return bpf.PriorityHigh
	}
	return s.priority
}

// sampleSessions returns the sessions that occupy the mail server, and a Sample that counts them. It also copies the
// counts to the status.
func (ctl *controller) sampleSessions(all []sessions.Session) (sample Sample, list []*session) {
	for _, conn := range all {
		client := conn.Peer.Addr()
		s := &session{Session: conn, source: sourceOf(client)}
		if ctl.opts.Ports.IsExempt(s.Local) { // the config excludes this address of the host from protection
			continue
		}
		if ctl.opts.IsResponding(client) {
			continue // the agent itself is rejecting this client, so no mail server process is occupied
		}

		s.class = ctl.classify(client)
		process, err := s.ProcessState()
		if err != nil && ctl.group.scope == bpf.ScopeMX {
			ctl.recordProbeError(err)
		}
		s.interpret(process, ctl.processLimit.GreetWait)
		sample.add(s)
		list = append(list, s)
	}
	sample.Full = ctl.isFull(sample)

	ctl.mu.Lock()
	defer ctl.mu.Unlock()
	ctl.stats.Served = sample.Accepted
	ctl.stats.Waiting = sample.Queued
	ctl.stats.Strangers = sample.UnknownClientSessions
	return sample, list
}

// add counts a session in the sample.
func (sample *Sample) add(s *session) {
	if s.class == unknownClient {
		sample.UnknownClientSessions++
	}
	if !s.Accepted {
		sample.Queued++
		sample.LongestQueueTime = max(sample.LongestQueueTime, s.QueueTime)
		return
	}

	sample.Accepted++
	if s.screened {
		sample.Screened++
	}
	if s.turn != clientTurn {
		sample.AwaitingReply++
	}
	if s.SinceLastReply <= RecentReplyWindow {
		sample.RecentlyReplied++
	}
}

// countBySource returns the number of sessions of each source.
func countBySource(list []*session) map[netip.Prefix]int {
	counts := map[netip.Prefix]int{}
	for _, s := range list {
		counts[s.source]++
	}
	return counts
}

// evict starts to close the given sessions, except for exempt ones, and returns how many it has evicted.
func (ctl *controller) evict(list []*session) (evicted int) {
	for _, s := range list {
		// Check the exemption again, because sampleSessions does not see the public address of a container.
		if len(ctl.opts.Ports.Exempt) > 0 && ctl.opts.Ports.IsExempt(s.PublicAddr()) {
			continue
		}
		if ctl.closeErr == nil {
			ctl.opts.Closer.Close(&s.Session)
		}
		s.isEvicted = true
		evicted++
	}

	ctl.mu.Lock()
	defer ctl.mu.Unlock()
	if ctl.closeErr == nil {
		ctl.stats.Ended += uint64(evicted)
	}
	return evicted
}
