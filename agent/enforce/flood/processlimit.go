package flood

import (
	"context"
	"slices"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/logs/mtaconf"
	"github.com/mxshield/mxshield/bpf"
)

// This file reads the mail server's process limit, and decides whether the server has reached it.
//
// A full Postfix leaves new connections in its accept queue. Exim, Sendmail and postscreen instead accept every
// connection immediately, and reject the excess (mtaconf.ProcessLimit.RejectsExcess). With them, a known sender cannot
// wait for a free process, so they count as full shortly before they reach their limit.

const nearlyFullFraction = 0.9 // fraction of the process limit at which the server counts as full

// loadProcessLimit reads from the mail server's configuration how many clients it serves at once, and stores that in
// latestLimit. If it fails, a limit that was read earlier stays in use. It can take seconds, so it does not run in the
// sampling loop, which picks up the result with applyProcessLimit.
func (ctl *controller) loadProcessLimit(ctx context.Context) {
	limit, err := mtaconf.QueryProcessLimit(ctx, ctl.group.ports, ctl.opts.Containers.MTA())
	if limit.Limit == 0 {
		limit.RejectsExcess = false // a server without a limit is never full
	}

	previous := ctl.latestLimit.Load()
	if err != nil {
		if previous != nil && previous.Server != "" {
			ctl.opts.Log.Info("cannot get the mail server's process limit; keeping the previous one", "error", err)
			return
		}
		ctl.opts.Log.Info("cannot get the mail server's process limit; estimating it from traffic", "error", err)
	}
	hasChanged := err == nil && previous != nil && *previous != limit

	ctl.latestLimit.Store(&limit)
	if ctl.group.scope == bpf.ScopeMX {
		ctl.opts.Closer.SetProcessLimit(limit.Limit)
	}
	if hasChanged {
		ctl.opts.Log.Info("the limits of "+ctl.group.name+" have changed",
			"process_limit", limit.Limit, "greet_wait", limit.GreetWait)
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
	task.Consume(ctx, groups[0].opts.MTAChanged, func(struct{}) {
		for _, ctl := range groups {
			ctl.loadProcessLimit(ctx)
			ctl.checkDetectability()
		}
	})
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

// listSessionsAndAdjustLimit returns the sessions on the controller's ports. For a server that rejects excess clients,
// it also updates lastSnapshot. If that server has one process limit for all ports, it lowers Detector.ProcessLimit by
// the number of sessions on the other ports.
func (ctl *controller) listSessionsAndAdjustLimit() ([]sessions.Session, error) {
	namespaces := ctl.opts.Containers.Sessions()
	if !ctl.processLimit.RejectsExcess {
		return namespaces.List(ctl.group.ports)
	}

	opened, _ := namespaces.PassiveOpens() // read the counter before listing, so that no new session is missed
	ports := ctl.group.ports
	if ctl.processLimit.SharedByAllPorts {
		// The config may list IMAP and POP3 ports too, but another program serves those.
		isMailboxPort := func(port uint16) bool { return slices.Contains(config.MailboxPorts, port) }
		ports = slices.DeleteFunc(ctl.opts.Ports.Configured(), isMailboxPort)
	}
	all, err := namespaces.List(ports)
	if err != nil {
		return nil, err
	}

	ctl.lastSnapshot = sessionSnapshot{sessions: len(all), passiveOpens: opened}
	onOwnPorts := slices.DeleteFunc(slices.Clone(all), func(s sessions.Session) bool {
		return !slices.Contains(ctl.group.ports, s.Port)
	})
	onOtherPorts := len(all) - len(onOwnPorts)
	ctl.detector.ProcessLimit = max(1, ctl.processLimit.Limit-onOtherPorts)
	return onOwnPorts, nil
}

// isFull reports whether the mail server is rejecting or queueing clients for lack of capacity, or soon will.
func (ctl *controller) isFull(sample Sample) bool {
	limit := ctl.detector.ProcessLimit
	if limit == 0 { // the limit is unknown, but a server with room would not leave a client queued that long
		return sample.Accepted >= minSignificantSessions && sample.LongestQueueTime >= sessionPlateauDuration
	}

	isNearLimit := float64(sample.load()) >= nearlyFullFraction*float64(limit)
	return isNearLimit && (ctl.processLimit.RejectsExcess || sample.Queued > 0)
}
