package flood

import (
	"fmt"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/agent/logs/mtaconf"
)

// UndetectableReason explains why a flood on these ports would not be detected and how to fix that. It returns "" if a
// flood would be detected.
func UndetectableReason(ports []uint16, limit mtaconf.ProcessLimit, set *sessions.Set) string {
	// If this host forwards connections to these ports and knows no container that serves them, the mail server is
	// elsewhere. The absence of a listening socket is no such sign, because the mail server may just be stopped.
	var forwarded []sessions.Client
	if !set.HasServingContainer() {
		forwarded, _ = sessions.ForwardedClients(ports)
	}

	setting, canBeUnlimited := limitSettings[limit.Server]
	switch {
	case len(forwarded) > 0:
		return fmt.Sprintf("floods on %s cannot be detected, because the connections are forwarded to another host "+
			"or to a container that the agent cannot inspect; see `mxshieldctl manual containers`",
			control.PortList(ports))
	case canBeUnlimited && limit.Limit == 0:
		return fmt.Sprintf("floods on %s cannot be detected, because %s has no connection limit; "+
			"set %s to the number of clients that this host can serve", control.PortList(ports), limit.Server, setting)
	}
	return ""
}

// limitSettings maps each mail server that can run without a connection limit to the setting that defines one.
var limitSettings = map[string]string{
	"Exim":       "smtp_accept_max",
	"Sendmail":   "MaxDaemonChildren (confMAX_DAEMON_CHILDREN)",
	"postscreen": "postscreen_pre_queue_limit",
}

// checkDetectability determines whether a flood would be detected and saves the result for the status.
func (ctl *controller) checkDetectability() {
	reason := UndetectableReason(ctl.group.ports, *ctl.latestLimit.Load(), ctl.opts.Containers.Sessions())

	ctl.mu.Lock()
	defer ctl.mu.Unlock()
	ctl.undetectableReason = reason
}

// recordProbeError saves a note for the status if the kernel cannot tell what the server's processes are doing.
func (ctl *controller) recordProbeError(err error) {
	ctl.mu.Lock()
	defer ctl.mu.Unlock()
	ctl.probeNote = fmt.Sprintf("in a flood, clients that stall after sending data are not blocked: %v; "+
		"see `mxshieldctl manual flood`", err)
}
