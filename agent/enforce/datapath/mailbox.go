package datapath

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// This file protects the IMAP and POP3 ports ("mailbox ports") if the host serves them, so that a source blocked for
// brute force cannot continue its attack there. The agent detects these ports by their listening sockets, and keeps
// protecting a port once it has found it. If the config sets `ports:`, only the ports listed there are protected.

// mailboxKey is the state file key for the detected mailbox ports. They are persisted because the agent may start
// before the IMAP/POP3 server at boot.
const mailboxKey = "mailboxes"

// mailboxState holds the detected IMAP/POP3 ports and the time of the first detection. Manual blocks created before
// that time leave these ports open; see block.Table.ShieldMailboxes.
type mailboxState struct {
	Ports []uint16  `json:"ports"`
	Since time.Time `json:"since"`
}

// protectedMailboxPorts returns the IMAP/POP3 ports that blocks close, whether detected or listed in the config.
func (ps *Ports) protectedMailboxPorts() []uint16 {
	if ps.opts.Shield == nil {
		return nil
	}
	return keepMailboxPorts(slices.Concat(ps.mailboxes.Load().Ports, ps.opts.Ports.Submission))
}

// keepMailboxPorts removes all but the IMAP/POP3 ports from a list, in place.
func keepMailboxPorts(ports []uint16) []uint16 {
	return slices.DeleteFunc(ports, func(p uint16) bool { return !slices.Contains(config.MailboxPorts, p) })
}

// RestoreMailboxPorts protects the IMAP/POP3 ports that a previous agent detected. Except after a reboot, the BPF
// program has them already, so it must be called before manual blocks are written to the BPF maps.
func (ps *Ports) RestoreMailboxPorts() {
	saved := ps.opts.State.TakePersistedValue(mailboxKey)
	if ps.opts.Ports.Explicit || ps.opts.Shield == nil {
		return
	}

	var state mailboxState
	if json.Unmarshal(saved, &state) != nil {
		// The state file may have been lost. Treat the ports of the previous program as newly detected.
		state = mailboxState{Ports: ps.opts.Shield.MailboxPorts(), Since: time.Now()}
		if len(state.Ports) == 0 {
			return
		}
		ps.saveMailboxState(state)
	}

	state.Ports = keepMailboxPorts(state.Ports)
	ps.opts.Table.ShieldMailboxes(state.Since)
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
	if ps.opts.Ports.Explicit {
		return
	}

	found, err := ps.opts.Sessions.ListeningPorts(config.MailboxPorts)
	if err != nil {
		return // no warning here, because Ports.Status already reports sock_diag errors
	}

	// Add the ports that were found to the known ones, and stop if none is new.
	previous := ps.mailboxes.Load()
	ports := slices.Concat(previous.Ports, found)
	slices.Sort(ports)
	state := mailboxState{Ports: slices.Compact(ports), Since: previous.Since}
	if len(state.Ports) == len(previous.Ports) {
		return
	}

	if ps.opts.Shield == nil {
		ps.mailboxes.Store(&state)
		return
	}

	if state.Since.IsZero() {
		state.Since = time.Now()
	}

	// Older manual blocks must leave these ports open, so update them in the BPF maps before the ports are protected.
	ps.opts.Table.ShieldMailboxes(state.Since)
	ps.attachment.Resync(KeepOrphans)
	if !ps.protectMailboxPorts(state) {
		return
	}

	ps.opts.Log.Info("IMAP/POP3 server detected; brute-force blocks now cover its ports",
		"ports", hint.List(state.Ports))
	ps.saveMailboxState(state)
	ps.CloseBlockedSessions()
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
