package flood

import (
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/bpf"
)

// addStatus adds the flood statistics and warnings of this port group to the status.
func (ctl *controller) addStatus(to *control.Status, warnings map[string]string) {
	ctl.addDetectabilityNote(to)
	ctl.mu.Lock()
	s := ctl.stats
	holders := ctl.holders
	ctl.mu.Unlock()
	if !s.Since.IsZero() {
		s.KeptOut = ctl.priorities.countLow()
	}
	if ctl.group.scope == bpf.ScopeSubmission {
		to.FloodSubmission = &s
	} else {
		to.Flood = &s
	}
	if s.Few {
		warnings["flood few "+ctl.group.name] = ctl.group.name + " is full of connections from a few IP addresses, which are not blocked " +
			"because they may be proxies: " + holders + "; if they are not, block them"
	} else if holders != "" {
		to.Notes = append(to.Notes, ctl.group.name+" is full, and the agent cannot make room, so consider a higher process limit; the most connections come from "+holders)
	}
}

// explainDelay describes how the flood affects an address, as a phrase such as "is delayed until ...". It returns ""
// if the address is not affected.
func (ctl *controller) explainDelay(a netip.Addr) string {
	now := time.Now()
	ctl.mu.Lock()
	state := ctl.state
	ctl.mu.Unlock()
	if !state.Active() || ctl.classify(a) != unknownClient {
		return ""
	}
	full := ctl.group.name + " has been flooded by unknown clients since " + control.FormatClock(state.FloodStart, now)
	r := ctl.priorities.explain(a)
	switch {
	case state.Limits[r.priority].Share == 1 && state.Limits[bpf.PriorityNormal].Share == 1:
		return ""
	case r.priority == bpf.PriorityLow:
		return fmt.Sprintf("is delayed and admitted last, because %s; %s", r.reason, full)
	case ctl.group.scope == bpf.ScopeSubmission:
		return "may be delayed: " + full
	case r.priority < bpf.PriorityNormal:
		return fmt.Sprintf("may be delayed: %s; it is admitted before most of them, because %s", full, r.reason)
	}
	return fmt.Sprintf("may be delayed: %s, and those with a mail server's name are admitted first", full)
}

// Describe explains the limits.flood setting for `mxshield-agent check`.
func Describe(read func(string) ([]byte, error)) string {
	text := "when unknown clients overload the mail server, some of them are delayed; known senders are not"
	const path = "/proc/sys/net/ipv4/tcp_syncookies"
	if b, err := read(path); err == nil && strings.TrimSpace(string(b)) == "0" {
		text += "; set net.ipv4.tcp_syncookies = 1, or spoofed SYNs can fill the mail server's queue"
	}
	return text
}
