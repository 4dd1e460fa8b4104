package flood

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
	"github.com/mxshield/mxshield/agent/internal/logs/mtaconf"
)

// This file handles mail servers that accept every connection immediately and reject clients when they are full: Exim,
// Sendmail and postscreen. With these servers, a known sender cannot wait in the accept queue for a free process. They
// therefore count as full shortly before they reach their process limit, and if unknown clients hold too many sessions,
// the excess is closed immediately.

const nearlyFullFraction = 0.9 // fraction of the process limit at which the server counts as full

// loadProcessLimit reads from the mail server's configuration how many clients it serves at once.
func (ctl *controller) loadProcessLimit(ctx context.Context) {
	r, err := mtaconf.QueryProcessLimit(ctx, ctl.group.ports, ctl.opts.Containers.MTA())
	if err != nil {
		ctl.log.Info("cannot get the mail server's process limit; estimating it from traffic", "error", err)
	}
	if r.Limit == 0 {
		r.RejectsExcess = false // a server without a limit is never full
	}
	ctl.mu.Lock()
	defer ctl.mu.Unlock()
	ctl.processLimit, ctl.detector.ProcessLimit = r, r.Limit
}

// sessionSnapshot holds the number of mail server sessions at one moment, and the kernel's total of incoming TCP
// connections at the same moment.
type sessionSnapshot struct {
	sessions     int
	passiveOpens uint64
}

// mayBeFull reports whether a mail server that rejects excess clients could have reached its process limit. Listing the
// sessions takes milliseconds, so it uses an upper bound instead: the sessions at the last listing plus all connections
// opened since.
func (ctl *controller) mayBeFull() bool {
	if !ctl.processLimit.RejectsExcess {
		return false
	}
	opened, err := ctl.opts.Containers.Sessions().PassiveOpens()
	return err != nil || float64(ctl.lastSnapshot.sessions)+float64(opened-ctl.lastSnapshot.passiveOpens) >= nearlyFullFraction*float64(ctl.processLimit.Limit)
}

// listSessions returns the sessions on the controller's ports. If the mail server has one process limit for all ports,
// it also lowers Detector.ProcessLimit by the number of sessions on the remaining ports.
func (ctl *controller) listSessions() ([]sessions.Session, error) {
	if !ctl.processLimit.RejectsExcess {
		return ctl.opts.Containers.Sessions().List(ctl.group.ports)
	}
	opened, _ := ctl.opts.Containers.Sessions().PassiveOpens() // read the counter before listing, so that no new session is missed
	ports := ctl.group.ports
	if ctl.processLimit.SharedByAllPorts {
		ports = slices.Concat(ctl.opts.Config.MXPorts, ctl.opts.Config.SubmissionPorts)
	}
	all, err := ctl.opts.Containers.Sessions().List(ports)
	if err != nil {
		return nil, err
	}
	ctl.lastSnapshot = sessionSnapshot{len(all), opened}
	here := slices.DeleteFunc(slices.Clone(all), func(s sessions.Session) bool { return !slices.Contains(ctl.group.ports, s.Port) })
	ctl.detector.ProcessLimit = max(1, ctl.processLimit.Limit-(len(all)-len(here)))
	return here, nil
}

// isFull reports whether the mail server is rejecting clients for lack of capacity, or soon will.
func (ctl *controller) isFull(served int) bool {
	return ctl.processLimit.RejectsExcess && float64(served) >= nearlyFullFraction*float64(ctl.detector.ProcessLimit)
}

// isBeingScreened reports whether a client may be in postscreen's greet wait. It has received the first line of the
// greeting and must not send anything before the last one, so it is not idle. An idle client in postscreen's cache
// looks the same until the greet wait is over.
func isBeingScreened(s sessions.Session, greetWait time.Duration) bool {
	const timerResolution = time.Second
	return greetWait > 0 && s.SentSegments <= 1 && s.SinceLastReply < greetWait+timerResolution
}

// evictOverQuota appends sessions of unknown clients to the list of sessions to close, until no more than
// State.HardLimit of them would stay open. It selects the longest idle sessions first. Clients that postscreen is
// screening come before all that are not clearly idle, and the newest first, so that the others can finish their wait.
func evictOverQuota(bySource map[netip.Prefix]*sourceSessions, state State, evicted []sessions.Session, greetWait time.Duration) []sessions.Session {
	isEvicted := map[sessions.ID]bool{}
	for i := range evicted {
		isEvicted[evicted[i].ID] = true
	}
	var remaining []sessions.Session
	for _, g := range bySource {
		if g.class != unknownClient {
			continue
		}
		for _, s := range g.sessions {
			if !isEvicted[s.ID] {
				remaining = append(remaining, s)
			}
		}
	}
	idleTime := func(s sessions.Session) time.Duration {
		if isBeingScreened(s, greetWait) {
			return idleLimitsBeforeHelo.contended
		}
		return s.IdleTime
	}
	slices.SortFunc(remaining, func(a, b sessions.Session) int {
		return cmp.Or(cmp.Compare(idleTime(b), idleTime(a)), cmp.Compare(a.SinceLastReply, b.SinceLastReply))
	})
	return append(evicted, remaining[:max(0, len(remaining)-state.HardLimit())]...)
}
