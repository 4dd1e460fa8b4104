package datapath

import (
	"fmt"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// Ports tracks the protected ports of this host and closes the open sessions of blocked sources on them. It also
// applies the two exceptions to a block that concern single ports: trial connections and unfiltered listeners.
type Ports struct {
	opts       *Options
	attachment *Attachment
	closer     *sessions.Closer // nil in a dry run

	// The following pointers are never nil.
	mailboxes    atomic.Pointer[mailboxState]       // detected IMAP/POP3 ports; only the maintenance loop changes them
	unfiltered   atomic.Pointer[sessions.Endpoints] // see SetUnfiltered
	listenerNote atomic.Pointer[string]             // see CheckListeners
}

func newPorts(o *Options) *Ports {
	ps := &Ports{opts: o}
	ps.mailboxes.Store(new(mailboxState))
	ps.unfiltered.Store(new(sessions.Endpoints))
	ps.listenerNote.Store(new(string))
	if o.Shield == nil {
		return ps
	}

	closerOpts := sessions.Options{
		Namespaces: o.Sessions,
		Filter:     o.Shield,
		IsBlocked:  ps.isBlocked,
		Changed:    o.BlocksChanged,
		Log:        o.Log,
	}
	for _, port := range o.Ports.Candidates() {
		if slices.Contains(config.MailboxPorts, port) {
			closerOpts.MailboxPorts = append(closerOpts.MailboxPorts, port)
		} else {
			closerOpts.SMTPPorts = append(closerOpts.SMTPPorts, port)
		}
	}
	ps.closer = sessions.New(closerOpts)
	return ps
}

// Closer returns the Closer of the sessions on the protected ports, or nil in a dry run.
func (ps *Ports) Closer() *sessions.Closer { return ps.closer }

// ApplyTrials passes the engine's decisions on trials to the kernel. In a trial, a blocked client may open a few
// connections to show whether it is legitimate. A grant lets one particular connection pass the block, and an offer
// lets the next few connections of an address pass.
func (ps *Ports) ApplyTrials(changes *trials.Changes) {
	shield := ps.opts.Shield
	if shield == nil {
		return
	}

	for _, grant := range changes.Grants {
		ps.checkTrial(shield.AdmitTrial(grant.Peer, grant.Port, grant.Duration))
		if grant.Duration == 0 { // the grant is revoked
			ps.CloseBlockedSessions()
		}
	}

	for _, offer := range changes.Offers {
		if offer.Count > 0 && !offer.IsRepeat { // withdraw any earlier offer, because a valid one is not replaced
			ps.checkTrial(shield.OfferTrialOnPort(offer.Addr, offer.Port, 0, 0))
		}
		ps.checkTrial(shield.OfferTrialOnPort(offer.Addr, offer.Port, offer.Count, offer.Duration))
	}
}

// checkTrial raises or clears the warning about the kernel's map of trials.
func (ps *Ports) checkTrial(err error) {
	ps.opts.Warnings.Check("trials map", "cannot admit or close trial connections in the eBPF filter", err)
}

// CloseBlockedSessions schedules the open sessions of all blocked sources to be closed. The Sink does that for changes
// of the block table.
func (ps *Ports) CloseBlockedSessions() { ps.opts.BlocksChanged.Notify() }

// SetUnfiltered stops dropping packets and closing sessions on the given listeners, and resumes it on all others. It is
// used for listeners behind a proxy whose address is not known yet, because blocking the proxy would stop all mail.
func (ps *Ports) SetUnfiltered(listeners sessions.Endpoints) {
	if ps.opts.Shield == nil {
		return
	}

	// After a start, the BPF program has the listeners of the previous agent, so it is told even without a change.
	err := ps.opts.Shield.SetUnfilteredListeners(listeners)
	if err == nil && !slices.Equal(listeners, *ps.unfiltered.Load()) {
		ps.unfiltered.Store(&listeners)
		ps.CloseBlockedSessions()
	}
	ps.opts.Warnings.Check("unfiltered ports",
		"cannot change the filtering of the ports that require the PROXY protocol", err)
}

// UnfilteredWarnings returns a warning if a client that is blocked on the given ports can still reach a listener there.
func (ps *Ports) UnfilteredWarnings(ports []uint16) []string {
	open := ps.unfiltered.Load().OnPorts(ports)
	if len(open) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("its packets to %s are not dropped, because the PROXY protocol is required there "+
		"and the proxy is not known for certain; see `mxshieldctl status`", open)}
}

// isBlocked reports whether the filter drops the data of a session because of a block.
func (ps *Ports) isBlocked(s *sessions.Session) bool {
	client := s.Peer.Addr()
	decision := ps.opts.Table.Decide(netip.PrefixFrom(client, client.BitLen()), time.Now())
	if !slices.Contains(ps.BlockedPorts(&decision), s.Port) {
		return false
	}

	// The client is blocked on this port, unless the listener is unfiltered, the shield is off, or this is a trial.
	if ps.unfiltered.Load().Contains(netip.AddrPortFrom(s.Local, s.Port)) {
		return false
	}
	if ps.attachment.OffMarker() != nil || ps.opts.Shield.IsAdmitted(s.Peer, s.Port) {
		return false
	}

	// The config may exempt some addresses of this host. Check that first, because PublicAddr may take a conntrack
	// lookup.
	if len(ps.opts.Ports.Exempt) == 0 {
		return true
	}
	return !ps.opts.Ports.IsExempt(s.PublicAddr())
}

// BlockedPorts returns the ports on which decision d drops packets.
func (ps *Ports) BlockedPorts(d *block.Decision) (list []uint16) {
	if !d.Drop {
		return nil
	}

	if d.Scope&block.ScopeMX != 0 {
		list = append(list, ps.opts.Ports.MX...)
	}
	if d.Scope&block.ScopeSubmission != 0 {
		list = append(list, ps.opts.Ports.Submission...)
	}
	if d.Scope == block.ScopeAll {
		list = append(list, ps.mailboxes.Load().Ports...)
	}
	return list
}

// ListenerNote returns a status note if nothing listens on the protected ports, except on a loopback address. This is
// not a warning, because it is normal on a router and while the mail server restarts.
func ListenerNote(ports config.Ports, set *sessions.Set) string {
	found, err := set.HasListener(ports.Configured())
	if err != nil || found { // no warning here, because Ports.Status already reports sock_diag errors
		return ""
	}
	return "no process is listening on a protected port (loopback addresses do not count), on this host or in a " +
		"container that the agent can inspect; if the mail server runs elsewhere, packets from blocked clients are " +
		"dropped on the protected interfaces, but their open connections stay open and floods are not detected"
}

// CheckListeners updates the status note that appears if nothing listens on the protected ports. See ListenerNote.
func (ps *Ports) CheckListeners() {
	note := ListenerNote(ps.opts.Ports, ps.opts.Sessions)
	ps.listenerNote.Store(&note)
}

// PlanPorts returns the ports that an agent with this config would protect now.
func PlanPorts(ports config.Ports, set *sessions.Set) control.Ports {
	return control.Ports{MX: ports.MX, Submission: ports.Submission, Mailbox: findMailboxPorts(ports, set)}
}

// Status adds the protected ports and the number of closed sessions to the status.
func (ps *Ports) Status(to *control.Status, warnings map[string]string) {
	to.Ports = control.Ports{
		MX:         ps.opts.Ports.MX,
		Submission: ps.opts.Ports.Submission,
		Mailbox:    ps.mailboxes.Load().Ports,
	}
	if note := *ps.listenerNote.Load(); note != "" {
		to.Notes = append(to.Notes, note)
	}

	if ps.closer == nil {
		return
	}
	closing := ps.closer.Status()
	to.Ended = closing.Closed
	if closing.Err != nil {
		warnings["sessions"] = "cannot close the open connections of blocked clients: " + hint.Text(closing.Err)
	}
}
