package flood

import (
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/bpf"
)

// status adds the part about floods to the status.
func (f *floods) status(to *control.Status, warnings map[string]string) {
	if f == nil {
		return
	}
	f.noteBlind(to)
	f.mu.Lock()
	defer f.mu.Unlock()
	s := f.stats
	if f.state.On() {
		s.KeptOut = f.penalties.keptOut(time.Now())
	}
	if f.door.scope == bpf.ScopeSubmission {
		to.FloodSubmission = &s
	} else {
		to.Flood = &s
	}
	if s.Few {
		warnings["flood few "+f.door.name] = "connections wait because " + f.door.name + " is full, and most of them come from a handful of addresses: strangers are not made to wait, since that may be a proxy. If it is none, block them, or set limits: {syn_per_source: N}"
	}
}

// why says what a flood means for a source, as what follows its name: "has to wait until ..."; "" if nothing.
func (f *floods) why(a netip.Addr) string {
	if f == nil {
		return ""
	}
	now := time.Now()
	f.mu.Lock()
	state := f.state
	bad, waits := f.penalties.about(sourceOf(a), now)
	f.mu.Unlock()
	if !state.On() || f.kindOf(a) != stranger {
		return ""
	}
	full := f.door.name + " is full of strangers since " + control.Clock(state.Since, now)
	switch until := control.Clock(bad.until, now); {
	case waits && bad.offence != "":
		return fmt.Sprintf("has to wait until the flood is over, %s at the latest, because %s: %s", until, bad.offence, full)
	case waits:
		return fmt.Sprintf("has to wait for some seconds, because its network %s has too many connections: %s", networkOf(sourceOf(a)), full)
	case state.Share >= 1:
		return ""
	}
	return fmt.Sprintf("may have to wait: %s, and in each second %.0f%% of them are let in", full, 100*state.Share)
}

// Plan describes limits.flood for check.
func Plan(read func(string) ([]byte, error)) string {
	words := "while the mail server is full of strangers, a part of them waits; known senders do not"
	const path = "/proc/sys/net/ipv4/tcp_syncookies"
	if b, err := read(path); err == nil && strings.TrimSpace(string(b)) == "0" {
		words += ". Set net.ipv4.tcp_syncookies = 1, or forged SYNs fill the mail server's queue"
	}
	return words
}
