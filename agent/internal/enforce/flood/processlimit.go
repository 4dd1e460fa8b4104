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

// loadProcessLimit reads from the mail server's configuration how many clients it serves at once. If that fails, a
// limit that was read earlier stays in use. It can take seconds, so the sampling loop only applies the result.
func (ctl *controller) loadProcessLimit(ctx context.Context) {
	limit, err := mtaconf.QueryProcessLimit(ctx, ctl.group.ports, ctl.opts.Containers.MTA())
	if limit.Limit == 0 {
		limit.RejectsExcess = false // a server without a limit is never full
	}

	previous := ctl.latestLimit.Load()
	switch {
	case err != nil && previous != nil && previous.Server != "":
		ctl.opts.Log.Info("cannot get the mail server's process limit; keeping the previous one", "error", err)
		return
	case err != nil:
		ctl.opts.Log.Info("cannot get the mail server's process limit; estimating it from traffic", "error", err)
	case previous != nil && *previous != limit:
		defer ctl.opts.Log.Info("the limits of "+ctl.group.name+" have changed",
			"process_limit", limit.Limit, "greet_wait", limit.GreetWait)
	}

	ctl.latestLimit.Store(&limit)
	if ctl.group.scope == bpf.ScopeMX {
		ctl.opts.Closer.SetProcessLimit(limit.Limit)
	}
}

// applyProcessLimit makes the sampling loop use the result of loadProcessLimit.
func (ctl *controller) applyProcessLimit() {
	if limit := ctl.latestLimit.Load(); limit != nil && *limit != ctl.processLimit {
		ctl.processLimit = *limit
		ctl.detector.ProcessLimit = limit.Limit
		ctl.detector.RejectsExcess = limit.RejectsExcess
		ctl.detector.Screens = limit.RejectsExcess && limit.GreetWait > 0
	}
}

// reloadProcessLimits rereads the limits whenever the mail server's settings may have changed, until ctx is canceled.
func (groups PortGroups) reloadProcessLimits(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-groups[0].opts.MTAChanged:
			for _, ctl := range groups {
				ctl.loadProcessLimit(ctx)
				ctl.checkDetectability()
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
	if err != nil {
		return true
	}
	upperBound := float64(ctl.lastSnapshot.sessions) + float64(opened-ctl.lastSnapshot.passiveOpens)
	return upperBound >= nearlyFullFraction*float64(ctl.processLimit.Limit)
}

// listSessions returns the sessions on the controller's ports. If the mail server has one process limit for all ports,
// it also lowers Detector.ProcessLimit by the number of sessions on the remaining ports.
func (ctl *controller) listSessions() ([]sessions.Session, error) {
	namespaces := ctl.opts.Containers.Sessions()
	if !ctl.processLimit.RejectsExcess {
		return namespaces.List(ctl.group.ports)
	}

	opened, _ := namespaces.PassiveOpens() // read the counter before listing, so that no new session is missed
	ports := ctl.group.ports
	if ctl.processLimit.SharedByAllPorts {
		ports = ctl.opts.Ports.Configured()
	}
	all, err := namespaces.List(ports)
	if err != nil {
		return nil, err
	}

	ctl.lastSnapshot = sessionSnapshot{sessions: len(all), passiveOpens: opened}
	here := slices.DeleteFunc(slices.Clone(all), func(s sessions.Session) bool {
		return !slices.Contains(ctl.group.ports, s.Port)
	})
	elsewhere := len(all) - len(here)
	ctl.detector.ProcessLimit = max(1, ctl.processLimit.Limit-elsewhere)
	return here, nil
}

// isFull reports whether the mail server is rejecting or queueing clients for lack of capacity, or soon will.
func (ctl *controller) isFull(sample Sample) bool {
	limit := ctl.detector.ProcessLimit
	if limit == 0 { // a server with room would have started a process by now
		return sample.Accepted >= minSignificantSessions && sample.LongestQueueTime >= sessionPlateauDuration
	}

	isNearLimit := float64(sample.load()) >= nearlyFullFraction*float64(limit)
	return isNearLimit && (ctl.processLimit.RejectsExcess || sample.Queued > 0)
}
