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

// usage is the legitimate use that a client made of the server. The field names are those of the JSON output.
type usage struct {
	Accepted      int32 `json:"accepted"`      // messages, including authenticated ones
	Authenticated int32 `json:"authenticated"` // messages sent after a login or on a submission port
	Logins        int32 `json:"logins"`
}

// usageOf returns what an event adds. It is negative if the server discarded a message that it had accepted.
func usageOf(e *maillog.Event) (u usage) {
	switch {
	case e.Kind == maillog.AuthSuccess:
		if u.Logins = int32(e.Count); e.WithMessage {
			u.Accepted, u.Authenticated = u.Logins, u.Logins
		}
		return u
	case e.Kind == maillog.Delivered:
		u.Accepted = int32(e.Count)
	case e.Undone:
		u.Accepted = -1
	}
	if e.Submission {
		u.Authenticated = u.Accepted
	}
	return u
}

func (u *usage) add(x usage) {
	u.Accepted, u.Authenticated = max(0, u.Accepted+x.Accepted), max(0, u.Authenticated+x.Authenticated)
	u.Logins += x.Logins
}

// maxClients bounds the memory for usage. Further clients are counted only from their first block on, and begin with
// the scorer's estimate.
const maxClients = 1 << 16

// count adds an event to the usage of its client, and to the block that would have prevented it.
func (r *replay) count(e *maillog.Event, at time.Time) {
	u := usageOf(e)
	if u != (usage{}) {
		r.total.add(u)
		a := e.Source.As16()
		if c, ok := r.clients[a]; ok || len(r.clients) < maxClients || r.blockOf(e.Source) != nil {
			c.add(u)
			r.clients[a] = c
		}
		if r.bans != nil && u.Accepted != 0 {
			r.bans.delivered(e.Source, at, int(u.Accepted))
		}
	} else if r.weights[e.Kind] == 0 {
		return
	}
	for _, b := range r.blocksOf(e.Source) {
		if !at.Before(b.Until) || !r.closes(b.Scope, e.Service()) {
			continue
		}
		b.Lost, b.LostLogins = max(0, b.Lost+int(u.Accepted)), b.LostLogins+int(u.Logins)
		if r.weights[e.Kind] > 0 {
			b.Later += e.Count
		}
		return
	}
}

// closes reports whether a block drops the packets of a service. If the config lists the ports, IMAP and POP3 are
// protected only if they are among them.
func (r *replay) closes(scope block.Scope, s maillog.Service) bool {
	if s == maillog.ServiceMailbox && r.cfg.PortsNamed {
		isMailbox := func(port uint16) bool { return port == 110 || port == 143 || port == 993 || port == 995 }
		return scope == block.ScopeAll && slices.ContainsFunc(r.cfg.SubmissionPorts, isMailbox)
	}
	return s == maillog.ServiceMX || scope == block.ScopeAll
}

// estimateUsage fills in the usage of a blocked client for which there was no room.
func (r *replay) estimateUsage(a netip.Addr, e *score.Evidence) {
	if _, ok := r.clients[a.As16()]; !ok && len(r.clients) >= maxClients && e.Accepted+e.Logins > 0 {
		r.clients[a.As16()] = usage{Accepted: int32(e.Accepted), Logins: int32(e.Logins)}
	}
}

// sumUsage gives each block the usage of the clients that it covers, in all the logs.
func (r *replay) sumUsage() {
	inside := map[netip.Prefix]map[netip.Prefix]usage{}
	for a16, u := range r.clients {
		if u == (usage{}) {
			continue
		}
		a := netip.AddrFrom16(a16).Unmap()
		for _, b := range r.blocksOf(a) {
			source := b.Prefix
			if b.wide {
				source = r.prefix(a)
			}
			if inside[b.Prefix] == nil {
				inside[b.Prefix] = map[netip.Prefix]usage{}
			}
			sum := inside[b.Prefix][source]
			sum.add(u)
			inside[b.Prefix][source] = sum
		}
	}
	for _, b := range r.blocks {
		b.inside = inside[b.Prefix]
		for _, u := range b.inside {
			b.add(u)
		}
	}
	r.clients = nil
}

// blockedUser is a blocked source that has sent accepted mail or logged in.
type blockedUser struct {
	Source netip.Prefix `json:"source"`
	usage
}

// blockedUsers returns all such sources, those with the most use first.
func (r *replay) blockedUsers() []blockedUser {
	all := map[netip.Prefix]usage{}
	for _, b := range r.blocks {
		maps.Copy(all, b.inside)
	}
	var list []blockedUser
	for p, u := range all {
		list = append(list, blockedUser{p, u})
	}
	slices.SortFunc(list, func(a, b blockedUser) int {
		return cmp.Or(cmp.Compare(b.Accepted, a.Accepted), cmp.Compare(b.Logins, a.Logins), a.Source.Compare(b.Source))
	})
	return list
}
