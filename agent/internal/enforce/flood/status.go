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
	if ctl == nil {
		return
	}
	ctl.addDetectabilityNote(to)
	ctl.mu.Lock()
	defer ctl.mu.Unlock()
	s := ctl.stats
	if ctl.state.Active() {
		s.KeptOut = ctl.penalties.countActive(time.Now())
	}
	if ctl.group.scope == bpf.ScopeSubmission {
		to.FloodSubmission = &s
	} else {
		to.Flood = &s
	}
	if s.Few {
		warnings["flood few "+ctl.group.name] = "connections wait because " + ctl.group.name + " is full, and most of them come from a handful of addresses: strangers are not made to wait, since that may be a proxy. If it is none, block them, or set limits: {syn_per_source: N}"
	}
}

// explainDelay describes how the flood affects an address, as a phrase such as "has to wait until ...". It returns ""
// if the address is not affected.
func (ctl *controller) explainDelay(a netip.Addr) string {
	if ctl == nil {
		return ""
	}
	now := time.Now()
	ctl.mu.Lock()
	state := ctl.state
	pen, waits := ctl.penalties.lookup(sourceOf(a), now)
	ctl.mu.Unlock()
	if !state.Active() || ctl.classify(a) != unknownClient {
		return ""
	}
	full := ctl.group.name + " is full of strangers since " + control.FormatClock(state.FloodStart, now)
	switch until := control.FormatClock(pen.expiresAt, now); {
	case waits && pen.offence != "":
		return fmt.Sprintf("has to wait until the flood is over, %s at the latest, because %s: %s", until, pen.offence, full)
	case waits:
		return fmt.Sprintf("has to wait for some seconds, because its network %s has too many connections: %s", networkOf(sourceOf(a)), full)
	case state.AdmitShare >= 1:
		return ""
	}
	return fmt.Sprintf("may have to wait: %s, and in each second %.0f%% of them are let in", full, 100*state.AdmitShare)
}

// Describe explains the limits.flood setting for `mxshield-agent check`.
func Describe(read func(string) ([]byte, error)) string {
	text := "while the mail server is full of strangers, a part of them waits; known senders do not"
	const path = "/proc/sys/net/ipv4/tcp_syncookies"
	if b, err := read(path); err == nil && strings.TrimSpace(string(b)) == "0" {
		text += ". Set net.ipv4.tcp_syncookies = 1, or forged SYNs fill the mail server's queue"
	}
	return text
}
