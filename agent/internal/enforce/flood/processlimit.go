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

// loadProcessLimit reads from the mail server's configuration how many clients it serves at once. If that fails, a limit
// that was read earlier stays in use. It can take seconds, so the sampling loop only applies the result.
func (ctl *controller) loadProcessLimit(ctx context.Context) {
	r, err := mtaconf.QueryProcessLimit(ctx, ctl.group.ports, ctl.opts.Containers.MTA())
	if r.Limit == 0 {
		r.RejectsExcess = false // a server without a limit is never full
	}
	switch was := ctl.latestLimit.Load(); {
	case err != nil && was != nil && was.Server != "":
		ctl.log.Info("cannot get the mail server's process limit; keeping the previous one", "error", err)
		return
	case err != nil:
		ctl.log.Info("cannot get the mail server's process limit; estimating it from traffic", "error", err)
	case was != nil && *was != r:
		defer ctl.log.Info("the limits of "+ctl.group.name+" have changed", "process_limit", r.Limit, "greet_wait", r.GreetWait)
	}
	ctl.latestLimit.Store(&r)
}

// applyProcessLimit makes the sampling loop use the result of loadProcessLimit.
func (ctl *controller) applyProcessLimit() {
	if r := ctl.latestLimit.Load(); r != nil && *r != ctl.processLimit {
		ctl.processLimit, ctl.detector.ProcessLimit = *r, r.Limit
	}
}

// reloadProcessLimits rereads the limits whenever the mail server's settings may have changed, until ctx is canceled.
func (groups PortGroups) reloadProcessLimits(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-groups[0].opts.MTAChanged:
			for _, f := range groups {
				f.loadProcessLimit(ctx)
				f.checkDetectability()
			}
		}
	}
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

// overflowPause is how long retries are not favored after they have filled postscreen.
const overflowPause = 10 * time.Second

// recordOverflow notes that the server has become full although admission control was already in effect.
func (ctl *controller) recordOverflow(now time.Time, state State, full bool) {
	if full && state.Active() && now.Sub(state.FloodStart) > time.Second {
		ctl.overflowedAt = now
	}
}

// favorsRetries reports whether unknown clients are more likely to be admitted the longer they have waited. That can
// admit many at once, and a server without an accept queue then rejects known senders until the next sample. It is
// still needed with postscreen, whose greet wait leaves so few admissions that most legitimate clients would time out.
func (ctl *controller) favorsRetries(now time.Time) bool {
	return !ctl.processLimit.RejectsExcess || ctl.processLimit.GreetWait > 0 && now.Sub(ctl.overflowedAt) >= overflowPause
}

// isBeingScreened reports whether a client may have received only the first line of postscreen's greeting. It must not
// send anything before the last one, so the greet wait is not idle time. A client that postscreen has passed at once
// and smtpd has greeted looks the same.
func isBeingScreened(s sessions.Session, greetWait time.Duration) bool {
	return greetWait > 0 && s.SentSegments <= 1
}

// evictOverQuota appends sessions of unknown clients to the list of sessions to close, until no more than
// State.HardLimit of them would stay open. It selects them in this order:
//
//  1. Sessions that have exceeded their idle timeout.
//  2. Clients that postscreen is screening, the newest first, so that the others can finish.
//  3. The other sessions, starting with those closest to their idle timeout.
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
	overdue := func(s sessions.Session) time.Duration {
		if isBeingScreened(s, greetWait) {
			return max(pastIdleTimeout(s), 0)
		}
		return pastIdleTimeout(s)
	}
	// This is the age of the connection until both sides have sent data, so the greeting does not reset it.
	age := func(s sessions.Session) time.Duration { return max(s.SinceLastReply, s.SinceReceived) }
	slices.SortFunc(remaining, func(a, b sessions.Session) int {
		return cmp.Or(cmp.Compare(overdue(b), overdue(a)), cmp.Compare(age(a), age(b)))
	})
	return append(evicted, remaining[:max(0, len(remaining)-state.HardLimit())]...)
}
