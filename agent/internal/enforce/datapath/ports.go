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
	"github.com/mxshield/mxshield/agent/internal/detect/trials"
	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
)

// Ports tracks the protected ports of this host and closes the open sessions of blocked sources on them.
type Ports struct {
	opts       *Options
	attachment *Attachment
	closer     *sessions.Closer // nil in a dry run
	// mailboxes holds the detected IMAP/POP3 ports, or nil. Only the maintenance loop changes it.
	mailboxes atomic.Pointer[mailboxState]

	unfiltered atomic.Pointer[[]uint16] // see SetUnfiltered; may be nil

	listenerNote atomic.Pointer[string]
}

func newPorts(o *Options) *Ports {
	ps := &Ports{opts: o}
	if o.Shield != nil {
		ps.closer = sessions.New(sessions.Options{Ports: o.Config.CandidatePorts(), Namespaces: o.Sessions, ShouldClose: ps.shouldClose, Log: o.Log})
	}
	return ps
}

// Run closes the sessions of blocked sources until ctx is canceled.
func (ps *Ports) Run(ctx context.Context) error { return ps.closer.Run(ctx) }

// CloseSessions schedules the open sessions of a newly blocked prefix to be closed.
func (ps *Ports) CloseSessions(p netip.Prefix) {
	if ps.closer != nil && ps.attachment.OffMarker() == nil {
		ps.closer.AddPrefix(p)
	}
}

// ApplyAdmission passes the engine's answer to the connection attempt of a blocked client to the kernel.
func (ps *Ports) ApplyAdmission(a *trials.Admission) {
	switch {
	case a.Duration > 0:
		ps.checkTrial(ps.opts.Shield.AdmitTrial(a.Peer, a.Port, a.Duration))
	case a.IsOpen:
		ps.CloseTrial(a.Connection)
	}
	if a.Offers > 0 {
		ps.checkTrial(ps.opts.Shield.OfferTrial(a.Peer.Addr(), a.Offers, a.Wait))
	} else {
		ps.checkTrial(ps.opts.Shield.DeferTrial(a.Peer.Addr(), a.Wait))
	}
}

// CloseTrial drops the packets of a trial connection again, and schedules its session to be closed.
func (ps *Ports) CloseTrial(c trials.Connection) {
	ps.checkTrial(ps.opts.Shield.AdmitTrial(c.Peer, c.Port, 0))
	ps.CloseSessions(netip.PrefixFrom(c.Peer.Addr(), c.Peer.Addr().BitLen()))
}

func (ps *Ports) checkTrial(err error) {
	ps.opts.Warnings.Check("trials map", "cannot admit or close trial connections in the eBPF filter", err)
}

// CloseBlockedSessions schedules the open sessions of all blocked sources to be closed. It is called after many blocks
// were added at once, and after a period in which the BPF program was not attached.
func (ps *Ports) CloseBlockedSessions() {
	if ps.closer != nil && ps.attachment.OffMarker() == nil {
		ps.closer.ScanAll()
	}
}

// SetUnfiltered stops dropping packets and closing sessions on the given ports, and resumes it on all others.
func (ps *Ports) SetUnfiltered(ports []uint16) {
	if ps.opts.Shield == nil || slices.Equal(ports, ps.unfilteredPorts()) {
		return
	}
	err := ps.opts.Shield.SetUnfilteredPorts(ports)
	ps.opts.Warnings.Check("unfiltered ports", "cannot change the filtering of the ports that require the PROXY protocol", err)
	if err == nil {
		ps.unfiltered.Store(&ports)
		ps.CloseBlockedSessions()
	}
}

func (ps *Ports) unfilteredPorts() []uint16 {
	if ports := ps.unfiltered.Load(); ports != nil {
		return *ports
	}
	return nil
}

// shouldClose reports whether a session must be closed, which is the case if the block table drops its packets.
func (ps *Ports) shouldClose(local netip.AddrPort, peer netip.Addr) bool {
	if ps.attachment.OffMarker() != nil || ps.opts.IsResponding(peer) || slices.ContainsFunc(ps.opts.Config.Exempt, func(p netip.Prefix) bool { return p.Contains(local.Addr()) }) {
		return false
	}
	if slices.Contains(ps.unfilteredPorts(), local.Port()) || ps.opts.HasTrialConnection(peer, time.Now()) {
		return false
	}
	decision := ps.opts.Table.Decide(netip.PrefixFrom(peer, peer.BitLen()), time.Now())
	switch port := local.Port(); {
	case slices.Contains(ps.opts.Config.SubmissionPorts, port):
		return decision.Drop && decision.Scope&block.ScopeSubmission != 0
	case slices.Contains(ps.opts.Config.MXPorts, port):
		return decision.Drop && decision.Scope&block.ScopeMX != 0
	}
	return slices.Contains(ps.detectedMailboxes().Ports, local.Port()) && ps.opts.Table.ClosesMailboxes(&decision)
}

// BlockedPorts returns the ports on which decision d drops packets.
func (ps *Ports) BlockedPorts(d *block.Decision) (list []uint16) {
	if !d.Drop {
		return nil
	}
	if d.Scope&block.ScopeMX != 0 {
		list = append(list, ps.opts.Config.MXPorts...)
	}
	if d.Scope&block.ScopeSubmission != 0 {
		list = append(list, ps.opts.Config.SubmissionPorts...)
	}
	if ps.opts.Table.ClosesMailboxes(d) {
		list = append(list, ps.detectedMailboxes().Ports...)
	}
	return list
}

// ListenerNote returns a status note if nothing listens on the protected ports, except on a loopback address. This is
// not a warning, because it is normal on a router and while the mail server restarts.
func ListenerNote(cfg *config.Config, set *sessions.Set) string {
	found, err := set.HasListener(slices.Concat(cfg.MXPorts, cfg.SubmissionPorts))
	if err != nil || found { // no warning here, because Ports.Status already reports sock_diag errors
		return ""
	}
	return "no process is listening on a protected port (loopback addresses do not count), on this host or in a " +
		"container that the agent can inspect; if the mail server runs elsewhere, packets from blocked clients are " +
		"dropped on the protected interfaces, but their open connections stay open and floods are not detected"
}

// CheckListeners updates the status note that appears if nothing listens on the protected ports. See ListenerNote.
func (ps *Ports) CheckListeners() {
	note := ListenerNote(ps.opts.Config, ps.opts.Sessions)
	ps.listenerNote.Store(&note)
}

// PlanPorts returns the ports that an agent with this config would protect now.
func PlanPorts(cfg *config.Config, set *sessions.Set) control.Ports {
	p := control.Ports{MX: cfg.MXPorts, Submission: cfg.SubmissionPorts}
	if !cfg.PortsExplicit {
		p.Mailbox, _ = set.ListeningPorts(config.MailboxPorts) // on error, the agent would not detect any ports either
		slices.Sort(p.Mailbox)
	}
	return p
}

// Status adds the protected ports and the number of closed sessions to the status.
func (ps *Ports) Status(to *control.Status, warnings map[string]string) {
	to.Ports = control.Ports{MX: ps.opts.Config.MXPorts, Submission: ps.opts.Config.SubmissionPorts, Mailbox: ps.detectedMailboxes().Ports}
	if note := ps.listenerNote.Load(); note != nil && *note != "" {
		to.Notes = append(to.Notes, *note)
	}
	if ps.closer == nil {
		return
	}
	live := ps.closer.Status()
	to.Ended = live.Closed
	if live.Err != nil {
		warnings["sessions"] = "cannot close the open connections of blocked clients: " + hint.Text(live.Err)
	}
}
