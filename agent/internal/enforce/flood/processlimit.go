package flood

import (
	"context"
	"slices"

	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
	"github.com/mxshield/mxshield/agent/internal/logs/mtaconf"
	"github.com/mxshield/mxshield/bpf"
)

// This file handles mail servers that accept every connection immediately and reject clients when they are full: Exim,
// Sendmail and postscreen. With these servers, a known sender cannot wait in the accept queue for a free process. They
// therefore count as full shortly before they reach their process limit.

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
	if ctl.group.scope == bpf.ScopeMX {
		ctl.opts.Closer.SetProcessLimit(r.Limit)
	}
}

// applyProcessLimit makes the sampling loop use the result of loadProcessLimit.
func (ctl *controller) applyProcessLimit() {
	if r := ctl.latestLimit.Load(); r != nil && *r != ctl.processLimit {
		ctl.processLimit = *r
		ctl.detector.ProcessLimit = r.Limit
		ctl.detector.RejectsExcess = r.RejectsExcess
		ctl.detector.Screens = r.RejectsExcess && r.GreetWait > 0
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
		ports = ctl.opts.Ports.Configured()
	}
	all, err := ctl.opts.Containers.Sessions().List(ports)
	if err != nil {
		return nil, err
	}
	ctl.lastSnapshot = sessionSnapshot{len(all), opened}
	here := slices.DeleteFunc(slices.Clone(all), func(s sessions.Session) bool {
		return !slices.Contains(ctl.group.ports, s.Port)
	})
	ctl.detector.ProcessLimit = max(1, ctl.processLimit.Limit-(len(all)-len(here)))
	return here, nil
}

// isFull reports whether the mail server is rejecting or queueing clients for lack of capacity, or soon will.
func (ctl *controller) isFull(c Sample) bool {
	limit := ctl.detector.ProcessLimit
	if limit == 0 { // a server with room would have started a process by now
		return c.Accepted >= minSignificantSessions && c.LongestQueueTime >= sessionPlateauDuration
	}

	isNearLimit := float64(c.load()) >= nearlyFullFraction*float64(limit)
	return isNearLimit && (ctl.processLimit.RejectsExcess || c.Queued > 0)
}
