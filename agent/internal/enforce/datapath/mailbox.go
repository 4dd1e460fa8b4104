package datapath

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
)

// This file shields the mailbox ports, if the host has any: a source that is blocked for guessing passwords must not continue
// at IMAP. If the config has `ports:`, only the ports named there are shielded.

// mailboxPorts are POP3, IMAP, both with TLS from the start, and ManageSieve (IANA's service names; RFC 5804).
var mailboxPorts = []uint16{110, 143, 993, 995, 4190}

// mailboxKey is where the state file has the ports that were found. At boot the agent may start before the mailbox server.
const mailboxKey = "mailboxes"

// mailboxes are the ports that were found. Blocks that people made before Since leave them open, see block.ShieldMailboxes.
type mailboxes struct {
	Ports []uint16  `json:"ports"`
	Since time.Time `json:"since"`
}

// mailboxes returns the ports that were found.
func (s *Ports) mailboxes() mailboxes {
	if m := s.found.Load(); m != nil {
		return *m
	}
	return mailboxes{}
}

// ResumeMailboxes shields the ports that an earlier agent found.
func (s *Ports) ResumeMailboxes() {
	b := s.o.State.Saved(mailboxKey)
	var m mailboxes
	if s.o.Config.PortsNamed || s.o.Shield == nil || b == nil || json.Unmarshal(b, &m) != nil {
		return
	}
	m.Ports = slices.DeleteFunc(m.Ports, func(p uint16) bool { return !slices.Contains(mailboxPorts, p) })
	s.shieldMailboxes(m)
}

// LookForMailboxes shields the ports of a mailbox server that was started since the last call.
func (s *Ports) LookForMailboxes() {
	if s.o.Config.PortsNamed || s.o.Shield == nil {
		return
	}
	found, err := sessions.Listeners(mailboxPorts)
	if err != nil {
		return // lookForListeners warns of this
	}
	was := s.mailboxes()
	m := mailboxes{Ports: slices.Clone(was.Ports), Since: was.Since}
	for _, p := range found {
		if !slices.Contains(m.Ports, p) {
			m.Ports = append(m.Ports, p)
		}
	}
	if len(m.Ports) == len(was.Ports) {
		return
	}
	if m.Since.IsZero() {
		m.Since = time.Now()
	}
	slices.Sort(m.Ports)
	if !s.shieldMailboxes(m) {
		return
	}
	s.o.Log.Info("a mailbox server listens here: its ports are closed to those who are blocked for guessing passwords", "ports", m.Ports)
	if b, err := json.Marshal(m); err == nil {
		s.o.State.Put(mailboxKey, b)
	}
	if err := s.o.Resync(); err != nil { // older blocks by hand leave these ports open
		s.o.Warnings.Warn("kernel", "not every block is in the kernel", err)
	}
	s.ender.All()
}

// shieldMailboxes reports whether the kernel accepted the ports.
func (s *Ports) shieldMailboxes(m mailboxes) bool {
	s.o.Table.ShieldMailboxes(m.Since)
	if err := s.o.Shield.SetMailboxPorts(m.Ports); err != nil {
		s.o.Warnings.Warn("mailboxes", "the ports of the mailbox server are not shielded: blocked sources can still connect to them", err)
		return false
	}
	s.o.Warnings.Clear("mailboxes")
	s.found.Store(&m)
	return true
}
