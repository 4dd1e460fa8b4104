package flood

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/lib/wake"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/bpf"
)

// PortGroups is flood control for the whole mail server. It holds one controller for the MX ports, which is always the
// first, and one for the submission ports if there are any. Different server processes serve them, so each group has
// its own limit, and a flood on one group does not delay clients on the other.
//
// The controllers share their options and the clients' priorities, so the methods reach those through the first one.
// A nil PortGroups does nothing.
type PortGroups []*controller

// A portGroup holds the settings that differ between the MX ports and the submission ports.
type portGroup struct {
	scope uint8 // bpf.ScopeMX or bpf.ScopeSubmission
	ports []uint16
	name  string // name of the service, for messages
}

// New returns the controllers of the port groups, or nil if flood control is disabled or unavailable.
func New(o Options) (groups PortGroups) {
	if !o.Enabled || o.Shield == nil || !o.Shield.HasAdmissionControl() {
		return nil
	}

	logIsBusy := wake.New()
	priorities := newPriorities(&o)
	closeErr := sessions.CheckKernel()
	for _, group := range []portGroup{
		{scope: bpf.ScopeMX, ports: o.Ports.MX, name: "the mail server"},
		{scope: bpf.ScopeSubmission, ports: o.Ports.Submission, name: "the submission service"},
	} {
		// Always create the controller for the MX ports, because it also updates the BPF map of known senders.
		if group.scope == bpf.ScopeMX || len(group.ports) > 0 {
			groups = append(groups, &controller{
				opts:       &o,
				group:      group,
				priorities: priorities,
				logIsBusy:  logIsBusy,
				closeErr:   closeErr,
			})
		}
	}

	if len(groups) > 1 {
		groups[0].other, groups[1].other = groups[1], groups[0]
	}
	return groups
}

// ObserveEvent records what a log event shows about a client's sessions. An accepted message or a login cancels the
// debt that the client has for keeping the server waiting.
func (groups PortGroups) ObserveEvent(e *maillog.Event, now time.Time) {
	if len(groups) > 0 {
		groups[0].priorities.debts.observe(e, now)
	}
}

// Active reports whether a flood is in progress on the MX ports.
func (groups PortGroups) Active() bool { return len(groups) > 0 && groups[0].isActive() }

// AnyActive reports whether a flood is in progress on any group of ports.
func (groups PortGroups) AnyActive() bool { return slices.ContainsFunc(groups, (*controller).isActive) }

// HasServerName reports whether a client is known to have a mail server's name. If it starts a lookup and that finds
// such a name, it calls onFound later.
func (groups PortGroups) HasServerName(ctx context.Context, a netip.Addr, onFound func()) bool {
	if len(groups) == 0 {
		return false
	}

	onResult := func(id identity) {
		if id.name == serverName {
			onFound()
		}
	}
	known := groups[0].priorities.lookups.getAndRefresh(ctx, a, urgentLookup, onResult)
	return known.name == serverName
}

// The known senders are refreshed every refreshInterval, and every floodRefreshInterval during a flood. The short
// interval ensures that a user who has just logged in to read mail from a new address is not delayed when sending mail.
const (
	refreshInterval      = time.Minute
	floodRefreshInterval = 2 * time.Second
)

// Run monitors the sessions of all port groups until ctx is canceled.
func (groups PortGroups) Run(ctx context.Context) {
	if len(groups) == 0 {
		return
	}

	priorities := groups[0].priorities
	defer priorities.lookups.close()
	var workers sync.WaitGroup
	defer workers.Wait()

	// Read the limits and the known senders before the first sample.
	for _, ctl := range groups {
		ctl.loadProcessLimit(ctx)
		ctl.refresh()
	}

	workers.Go(func() { groups.runSampling(ctx) })
	workers.Go(func() { priorities.run(ctx, groups[0].capacity) })
	workers.Go(func() { groups.reloadProcessLimits(ctx) })

	// Meanwhile, remove expired data and keep the known senders up to date.
	lastRefresh := time.Now()
	task.Every(ctx, floodRefreshInterval, func(now time.Time) {
		priorities.expire(now)
		if now.Sub(lastRefresh) < refreshInterval && !groups.AnyActive() {
			return
		}
		for _, ctl := range groups {
			ctl.refresh()
		}
		lastRefresh = now
	})
}

func (ctl *controller) currentState() State {
	ctl.mu.Lock()
	defer ctl.mu.Unlock()
	return ctl.state
}

func (ctl *controller) isActive() bool { return ctl.currentState().Active() }

// capacity returns the mail server's number of concurrent sessions during a flood, and otherwise 0.
func (ctl *controller) capacity() int { return ctl.currentState().Capacity }

// refresh updates the group's known senders, and checks whether a flood would be detected.
func (ctl *controller) refresh() {
	if ctl.group.scope == bpf.ScopeMX {
		ctl.syncKnownSenders()
	} else {
		ctl.setExempt(ctl.exemptSources(time.Now()))
	}
	ctl.checkDetectability()
}

// Status adds the flood statistics and warnings of all port groups to the status.
func (groups PortGroups) Status(to *control.Status, warnings map[string]string) {
	for _, ctl := range groups {
		ctl.addStatus(to, warnings)
	}
}

// ExplainDelay describes why and on which ports an address is being delayed. It returns "" if it is not.
func (groups PortGroups) ExplainDelay(a netip.Addr) string {
	for _, ctl := range groups {
		if reason := ctl.explainDelay(a); reason != "" {
			return reason
		}
	}
	return ""
}

// ExplainKnownSender returns the reason why an address is never delayed during a flood, or "" if it may be delayed.
func (groups PortGroups) ExplainKnownSender(a netip.Addr) string {
	if len(groups) == 0 {
		return ""
	}

	activity := groups[0].opts.History.Activity(a, time.Now())
	if !activity.IsKnownSender() {
		return ""
	}
	return "known sender, never delayed: " + activity.Reasons.String()
}
