package datapath

import (
	"encoding/json"
	"slices"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// This file protects the IMAP and POP3 ports ("mailbox ports") if the host serves them, so that a source blocked for
// brute force cannot continue its attack there. The agent detects these ports by their listening sockets, and keeps
// protecting a port once it has found it. It omits the ports that the config lists in another group, and detects none
// if ports.mailbox is off.

// mailboxKey is the state file key for the detected mailbox ports. They are persisted because the agent may start
// before the IMAP/POP3 server at boot.
const mailboxKey = "mailboxes"

// mailboxState holds the detected IMAP/POP3 ports.
type mailboxState struct {
	Ports []uint16 `json:"ports"`
}

// protectedMailboxPorts returns the IMAP/POP3 ports that blocks close, whether detected or listed in the config.
func (ps *Ports) protectedMailboxPorts() []uint16 {
	if ps.opts.Shield == nil {
		return nil
	}
	return keepPorts(slices.Concat(ps.mailboxes.Load().Ports, ps.opts.Ports.Submission), config.MailboxPorts)
}

// keepPorts removes all but the wanted ports from a list, in place.
func keepPorts(ports, wanted []uint16) []uint16 {
	return slices.DeleteFunc(ports, func(p uint16) bool { return !slices.Contains(wanted, p) })
}

// RestoreMailboxPorts protects the IMAP/POP3 ports that a previous agent detected. Except after a reboot, the BPF
// program has them already.
func (ps *Ports) RestoreMailboxPorts() {
	saved := ps.opts.State.TakePersistedValue(mailboxKey)
	if ps.opts.Ports.MailboxOff || ps.opts.Shield == nil {
		return
	}

	var state mailboxState
	if json.Unmarshal(saved, &state) != nil {
		// The state file may have been lost. Treat the ports of the previous program as newly detected.
		state = mailboxState{Ports: ps.opts.Shield.MailboxPorts()}
		if len(state.Ports) == 0 {
			return
		}
		ps.saveMailboxState(state)
	}

	state.Ports = keepPorts(state.Ports, ps.opts.Ports.Detectable()) // the config may have changed
	ps.protectMailboxPorts(state)
}

func (ps *Ports) saveMailboxState(state mailboxState) {
	if b, err := json.Marshal(state); err == nil {
		ps.opts.State.Put(mailboxKey, b)
	}
}

// DetectMailboxPorts protects the ports of an IMAP/POP3 server that has started since the last call. A dry run only
// reports them.
func (ps *Ports) DetectMailboxPorts() {
	found := findMailboxPorts(ps.opts.Ports, ps.opts.Sessions)

	// Add the ports that were found to the known ones, and stop if none is new.
	previous := ps.mailboxes.Load()
	ports := slices.Concat(previous.Ports, found)
	slices.Sort(ports)
	state := mailboxState{Ports: slices.Compact(ports)}
	if len(state.Ports) == len(previous.Ports) {
		return
	}

	if ps.opts.Shield == nil {
		ps.mailboxes.Store(&state)
		return
	}

	if !ps.protectMailboxPorts(state) {
		return
	}

	ps.opts.Log.Info("IMAP/POP3 server detected; blocks of all ports now cover its ports",
		"ports", hint.List(state.Ports))
	ps.saveMailboxState(state)
	ps.CloseBlockedSessions()
}

// findMailboxPorts returns the detectable ports on which a server listens, sorted.
func findMailboxPorts(ports config.Ports, set *sessions.Set) []uint16 {
	detectable := ports.Detectable()
	if len(detectable) == 0 {
		return nil
	}

	found, err := set.ListeningPorts(detectable)
	if err != nil {
		return nil // no warning here, because Ports.Status already reports sock_diag errors
	}
	slices.Sort(found)
	return found
}

// protectMailboxPorts passes the IMAP/POP3 ports to the BPF program and reports whether that succeeded.
func (ps *Ports) protectMailboxPorts(state mailboxState) bool {
	err := ps.opts.Shield.SetMailboxPorts(state.Ports)
	ps.opts.Warnings.Check("mailboxes",
		"cannot protect the IMAP/POP3 ports, so blocked clients can still connect to them", err)
	if err != nil {
		return false
	}
	ps.mailboxes.Store(&state)
	return true
}
