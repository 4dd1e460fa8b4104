package replay

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file counts the accepted mail and the successful logins of each client, and what a block would have stopped.
// These figures show which blocks may be false positives.

// usageCounts counts the legitimate use that a client made of the server. Its fields appear in the JSON output.
type usageCounts struct {
	Accepted      int32 `json:"accepted"`      // accepted messages, including authenticated ones
	Authenticated int32 `json:"authenticated"` // messages sent after a login or on a submission port
	Logins        int32 `json:"logins"`
}

// usageOf returns the accepted messages and logins that an event represents. The message count is negative if the
// server discarded a message that it had accepted.
func usageOf(e *maillog.Event) (u usageCounts) {
	switch {
	case e.Kind == maillog.AuthSuccess:
		u.Logins = int32(e.Count)
		if e.WithMessage {
			u.Accepted = u.Logins
			u.Authenticated = u.Logins
		}
		return u
	case e.Kind == maillog.Delivered:
		u.Accepted = int32(e.Count)
	case e.RevokesDelivery:
		u.Accepted = -1
	}

	if e.Submission {
		u.Authenticated = u.Accepted
	}
	return u
}

func (u *usageCounts) add(other usageCounts) {
	u.Accepted = max(0, u.Accepted+other.Accepted)
	u.Authenticated = max(0, u.Authenticated+other.Authenticated)
	u.Logins += other.Logins
}

// maxClients limits the number of clients whose accepted messages and logins are counted. Any further client is counted
// only once it is blocked, starting from the scorer's estimate of its earlier activity.
const maxClients = 1 << 16

// countUsage adds an event to its client's counts of accepted messages and logins. If preventedBy is not nil, the
// event is also counted for that block.
func (r *replay) countUsage(e *maillog.Event, preventedBy *simulatedBlock, at time.Time) {
	u := usageOf(e)
	if u != (usageCounts{}) {
		r.totalUsage.add(u)
		key := e.Source.As16()
		counts, isTracked := r.clientUsage[key]
		if isTracked || len(r.clientUsage) < maxClients || r.latestBlocks.Contains(e.Source) {
			counts.add(u)
			r.clientUsage[key] = counts
		}
		if r.bans != nil && u.Accepted != 0 {
			r.bans.countAccepted(e.Source, at, int(u.Accepted))
		}
	}

	if b := preventedBy; b != nil {
		b.AcceptedWhileBlocked = max(0, b.AcceptedWhileBlocked+int(u.Accepted))
		b.LoginsWhileBlocked += int(u.Logins)
		isUnconfirmed := e.Kind == maillog.DNSBLReject && !r.opts.trustDNSBLs
		if r.cfg.Weights[e.Kind] > 0 && !isUnconfirmed {
			b.LaterOffences += e.Count
		}
	}
}

// blocksService reports whether a block of the given scope drops packets to a service. If the config lists the
// protected ports explicitly, IMAP and POP3 are affected only if their ports are listed.
func (r *replay) blocksService(scope block.Scope, s maillog.Service) bool {
	if s == maillog.ServiceMailbox && r.cfg.Ports.Explicit {
		isMailbox := func(port uint16) bool { return port == 110 || port == 143 || port == 993 || port == 995 }
		return scope == block.ScopeAll && slices.ContainsFunc(r.cfg.Ports.Submission, isMailbox)
	}
	return s == maillog.ServiceMX || scope == block.ScopeAll
}

// estimateUsage initializes a blocked client's message and login counts from the scorer's evidence. It does so only if
// the client was not tracked because maxClients had been reached.
func (r *replay) estimateUsage(a netip.Addr, e *score.Evidence) {
	_, isTracked := r.clientUsage[a.As16()]
	if !isTracked && len(r.clientUsage) >= maxClients && e.Accepted+e.Logins > 0 {
		r.clientUsage[a.As16()] = usageCounts{Accepted: int32(e.Accepted), Logins: int32(e.Logins)}
	}
}

// sumUsage adds to each block the accepted messages and logins of all clients that it covers.
func (r *replay) sumUsage() {
	// Sum the counts by source within each blocked prefix.
	inside := map[netip.Prefix]map[netip.Prefix]usageCounts{}
	for a16, u := range r.clientUsage {
		if u == (usageCounts{}) {
			continue
		}

		a := netip.AddrFrom16(a16).Unmap()
		for _, b := range r.coveringBlocks(a) {
			source := b.Prefix
			if b.isNetwork {
				source = r.sourcePrefix(a)
			}

			if inside[b.Prefix] == nil {
				inside[b.Prefix] = map[netip.Prefix]usageCounts{}
			}
			sum := inside[b.Prefix][source]
			sum.add(u)
			inside[b.Prefix][source] = sum
		}
	}

	for _, b := range r.blocks {
		b.usageBySource = inside[b.Prefix]
		for _, u := range b.usageBySource {
			b.add(u)
		}
	}

	r.clientUsage = nil
}

// sourceWithUsage is a blocked source that has had mail accepted or has logged in.
type sourceWithUsage struct {
	Source netip.Prefix `json:"source"`
	usageCounts
}

// blockedSourcesWithUsage returns the blocked sources with accepted mail or logins, most active first.
func (r *replay) blockedSourcesWithUsage() []sourceWithUsage {
	all := map[netip.Prefix]usageCounts{}
	for _, b := range r.blocks {
		maps.Copy(all, b.usageBySource)
	}

	var list []sourceWithUsage
	for p, u := range all {
		list = append(list, sourceWithUsage{p, u})
	}

	slices.SortFunc(list, func(a, b sourceWithUsage) int {
		return cmp.Or(cmp.Compare(b.Accepted, a.Accepted), cmp.Compare(b.Logins, a.Logins), a.Source.Compare(b.Source))
	})
	return list
}
