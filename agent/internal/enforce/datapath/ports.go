package datapath

import (
	"context"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
)

// Ports knows the protected ports of this host and ends the open sessions of blocked sources on them.
type Ports struct {
	o     *Options
	power *Attachment
	ender *sessions.Ender           // nil in a dry run
	found atomic.Pointer[mailboxes] // the mailbox ports that were found, nil if none; only the housekeeper changes it

	listenerNote atomic.Pointer[string]
}

func newPorts(o *Options) *Ports {
	s := &Ports{o: o}
	if o.Shield != nil {
		s.ender = sessions.New(sessions.Options{Ports: s.possible(), Ends: s.ends, Log: o.Log})
	}
	return s
}

// Run ends sessions until ctx ends.
func (s *Ports) Run(ctx context.Context) error { return s.ender.Run(ctx) }

// possible returns all ports that may be shielded.
func (s *Ports) possible() []uint16 {
	list := slices.Concat(s.o.Config.MXPorts, s.o.Config.SubmissionPorts)
	if !s.o.Config.PortsNamed {
		list = append(list, mailboxPorts...)
	}
	return list
}

// Blocked ends the open sessions of a prefix that has just been blocked.
func (s *Ports) Blocked(p netip.Prefix) {
	if s.ender != nil && s.power.Off() == nil {
		s.ender.Fresh(p)
	}
}

// BlockedAny ends the open sessions of all blocked sources. It is called after many blocks at once, and after a time without
// drops.
func (s *Ports) BlockedAny() {
	if s.ender != nil && s.power.Off() == nil {
		s.ender.All()
	}
}

// ends reports whether a session must end, which is so if the block table drops its packets.
func (s *Ports) ends(local netip.AddrPort, peer netip.Addr) bool {
	if s.power.Off() != nil || s.o.Talks(peer) || slices.ContainsFunc(s.o.Config.Exempt, func(p netip.Prefix) bool { return p.Contains(local.Addr()) }) {
		return false
	}
	decision := s.o.Table.Decide(netip.PrefixFrom(peer, peer.BitLen()), time.Now())
	switch port := local.Port(); {
	case slices.Contains(s.o.Config.SubmissionPorts, port):
		return decision.Drop && decision.Scope&block.ScopeSubmission != 0
	case slices.Contains(s.o.Config.MXPorts, port):
		return decision.Drop && decision.Scope&block.ScopeMX != 0
	}
	return slices.Contains(s.mailboxes().Ports, local.Port()) && s.o.Table.ClosesMailboxes(&decision)
}

// Closed returns the ports that a decision closes.
func (s *Ports) Closed(d *block.Decision) (list []uint16) {
	if !d.Drop {
		return nil
	}
	if d.Scope&block.ScopeMX != 0 {
		list = append(list, s.o.Config.MXPorts...)
	}
	if d.Scope&block.ScopeSubmission != 0 {
		list = append(list, s.o.Config.SubmissionPorts...)
	}
	if s.o.Table.ClosesMailboxes(d) {
		list = append(list, s.mailboxes().Ports...)
	}
	return list
}

// ListenerNote returns a note if nothing listens on the protected ports. That is no warning, because it is normal with containers.
func ListenerNote(cfg *config.Config) string {
	on, err := sessions.Listeners(slices.Concat(cfg.MXPorts, cfg.SubmissionPorts))
	if err != nil || len(on) > 0 { // if the kernel cannot tell, there is a warning when a session cannot be ended
		return ""
	}
	return "nothing listens on a protected port here, so the mail server is stopped or runs in a container; in a container, packets of blocked " +
		"sources are dropped, but their open sessions last until the server's timeout, and floods are not detected"
}

// LookForListeners updates the note of ListenerNote in the status.
func (s *Ports) LookForListeners() {
	note := ListenerNote(s.o.Config)
	s.listenerNote.Store(&note)
}

// PlanPorts returns the ports that an agent with this config would protect now.
func PlanPorts(cfg *config.Config) control.Ports {
	p := control.Ports{MX: cfg.MXPorts, Submission: cfg.SubmissionPorts}
	if !cfg.PortsNamed {
		p.Mailbox, _ = sessions.Listeners(mailboxPorts) // after an error the agent finds none either
		slices.Sort(p.Mailbox)
	}
	return p
}

// Status adds the protected ports and the ended sessions to the status.
func (s *Ports) Status(to *control.Status, warnings map[string]string) {
	to.Ports = control.Ports{MX: s.o.Config.MXPorts, Submission: s.o.Config.SubmissionPorts, Mailbox: s.mailboxes().Ports}
	if note := s.listenerNote.Load(); note != nil && *note != "" {
		to.Notes = append(to.Notes, *note)
	}
	if s.ender == nil {
		return
	}
	live := s.ender.Status()
	to.Ended = live.Ended
	if live.Problem != nil {
		warnings["sessions"] = "open sessions of blocked sources cannot be ended: " + hint.Text(live.Problem)
	}
}
