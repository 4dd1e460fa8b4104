package flood

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/bpf"
)

// addStatus adds the flood statistics and warnings of this port group to the status.
func (ctl *controller) addStatus(to *control.Status, warnings map[string]string) {
	ctl.mu.Lock()
	stats := ctl.stats
	holders := ctl.holders
	// What cannot be detected is a note and not a warning, because the host may never see a flood.
	for _, note := range []string{ctl.undetectableReason, ctl.probeNote} {
		if note != "" {
			to.Notes = append(to.Notes, note)
		}
	}
	ctl.mu.Unlock()

	if !stats.Since.IsZero() { // a flood is in progress
		stats.KeptOut = ctl.priorities.countLow() // clients with the lowest priority
	}
	if ctl.group.scope == bpf.ScopeSubmission {
		to.FloodSubmission = &stats
	} else {
		to.Flood = &stats
	}

	// No setting enlarges the table, so this is no warning.
	if n := ctl.opts.History.Senders.EvictedToday(); n > 0 && ctl.group.scope == bpf.ScopeMX {
		to.Notes = append(to.Notes, "the table of known senders is full: "+hint.Count(n, "sender was", "senders were")+
			" evicted today and may be delayed in a flood; allowlist important senders")
	}

	if stats.Few {
		warnings["flood few "+ctl.group.name] = ctl.group.name + " is full of connections from a few IP addresses, " +
			"which are not blocked because they may be proxies: " + holders + "; if they are not, block them"
	} else if holders != "" {
		to.Notes = append(to.Notes, ctl.group.name+" is full, and the agent cannot make room, "+
			"so consider a higher process limit; the most connections come from "+holders)
	}
}

// explainDelay describes how the flood affects an address, or returns "" if it does not. The result follows the address
// in a sentence, as in "may be delayed: the submission service has been flooded by unknown clients since <time>".
func (ctl *controller) explainDelay(addr netip.Addr) string {
	state := ctl.currentState()
	if !state.Active() || ctl.classify(addr) != unknownClient {
		return ""
	}

	since := control.LocalTime(state.FloodStart)
	flooded := ctl.group.name + " has been flooded by unknown clients since " + since
	rank := ctl.priorities.explain(addr)
	switch {
	case state.Limits[rank.priority].Share == fullShare && state.Limits[bpf.PriorityNormal].Share == fullShare:
		return ""
	case rank.priority == bpf.PriorityLow:
		return fmt.Sprintf("is delayed and admitted last, because %s; %s", rank.reason, flooded)
	case ctl.group.scope == bpf.ScopeSubmission:
		return "may be delayed: " + flooded
	case rank.priority < bpf.PriorityNormal: // higher priorities have smaller values
		return fmt.Sprintf("may be delayed: %s; it is admitted before most of them, because %s", flooded, rank.reason)
	}
	return fmt.Sprintf("may be delayed: %s, and those with non-generic reverse DNS are admitted first", flooded)
}

// Describe explains the limits.flood setting for `mxshield-agent check`. It reads files with readFile.
func Describe(readFile func(string) ([]byte, error)) string {
	text := "when unknown clients overload the mail server, all but known senders and exempt clients may be delayed"
	setting, err := readFile("/proc/sys/net/ipv4/tcp_syncookies")
	if err == nil && strings.TrimSpace(string(setting)) == "0" {
		text += "; set net.ipv4.tcp_syncookies = 1, or spoofed SYNs can fill the mail server's queue"
	}
	return text
}
