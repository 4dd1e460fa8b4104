package replay

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file counts the usage of each client, which is its accepted mail and its successful logins, and what a block
// would have stopped. A blocked client with usage may be a false positive.
//
// While the logs are read, usage is counted by address, because it is not yet known who will be blocked. After the last
// line, sumUsage assigns it to the blocks.

// usageCounts counts the legitimate use that a client made of the server. Its fields appear in the JSON output.
type usageCounts struct {
	Accepted      int32 `json:"accepted"`      // accepted messages, including authenticated ones
	Authenticated int32 `json:"authenticated"` // messages sent after a login or on a submission port
	Logins        int32 `json:"logins"`
}

// usageOf returns the accepted messages and logins that an event represents. The message count is negative if the
// server discarded a message that it had accepted.
func usageOf(e *maillog.Event) (usage usageCounts) {
	if e.Kind == maillog.AuthSuccess {
		usage.Logins = int32(e.Count)
		if e.WithMessage { // the same line reports a login and its message
			usage.Accepted = usage.Logins
			usage.Authenticated = usage.Logins
		}
		return usage
	}

	switch {
	case e.Kind == maillog.Delivered:
		usage.Accepted = int32(e.Count)
	case e.RevokesDelivery:
		usage.Accepted = -1
	}
	if e.Submission {
		usage.Authenticated = usage.Accepted
	}
	return usage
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
	usage := usageOf(e)
	if usage != (usageCounts{}) {
		r.totalUsage.add(usage)
		key := e.Source.As16()
		counts, isTracked := r.clientUsage[key]
		hasRoom := len(r.clientUsage) < maxClients
		if isTracked || hasRoom || r.latestBlocks.Contains(e.Source) {
			counts.add(usage)
			r.clientUsage[key] = counts
		}
		if r.latestBlocks.Contains(e.Source) {
			r.startReview(e.Source)
		}
		if r.bans != nil && usage.Accepted != 0 { // for the comparison with fail2ban
			r.bans.countAccepted(e.Source, at, int(usage.Accepted))
		}
	}
	r.countForReview(e, usage)

	if preventedBy != nil {
		preventedBy.AcceptedWhileBlocked = max(0, preventedBy.AcceptedWhileBlocked+int(usage.Accepted))
		preventedBy.LoginsWhileBlocked += int(usage.Logins)
		// A DNSBL rejection is an offence only if the list confirms it, which --trust-lists assumes.
		isUnconfirmed := e.Kind == maillog.DNSBLReject && !r.opts.trustDNSBLs
		if r.engine.IsOffence(e.Kind) && !isUnconfirmed {
			preventedBy.LaterOffences += e.Count
		} else if preventedBy.isStorm && (e.IsRejection() || e.IsFruitlessSession()) {
			preventedBy.laterStormEvents += e.Count
		}
	}
}

// blocksService reports whether a block of the given scope drops packets to a service. If ports.mailbox is off,
// IMAP and POP3 are affected only if their ports are listed.
func (r *replay) blocksService(scope block.Scope, service maillog.Service) bool {
	if service == maillog.ServiceMailbox && r.cfg.Ports.MailboxOff {
		// These are the ports of POP3 and IMAP, without and with implicit TLS.
		isMailboxPort := func(port uint16) bool { return port == 110 || port == 143 || port == 993 || port == 995 }
		return scope == block.ScopeAll && slices.ContainsFunc(r.cfg.Ports.Submission, isMailboxPort)
	}
	return service == maillog.ServiceMX || scope == block.ScopeAll
}

// estimateUsage initializes a blocked client's message and login counts from the scorer's evidence. It does so only if
// the client was not tracked because maxClients had been reached.
func (r *replay) estimateUsage(a netip.Addr, evidence *score.Evidence) {
	_, isTracked := r.clientUsage[a.As16()]
	if !isTracked && len(r.clientUsage) >= maxClients && evidence.Accepted+evidence.Logins > 0 {
		r.clientUsage[a.As16()] = usageCounts{Accepted: int32(evidence.Accepted), Logins: int32(evidence.Logins)}
	}
}

// sumUsage adds to each block the accepted messages and logins of all clients that it covers.
func (r *replay) sumUsage() {
	// For each blocked prefix, sum the counts by source. A source is one client: an IPv4 address or an IPv6 network.
	usageByBlock := map[netip.Prefix]map[netip.Prefix]usageCounts{}
	for key, usage := range r.clientUsage {
		if usage == (usageCounts{}) {
			continue
		}

		addr := netip.AddrFrom16(key).Unmap()
		for _, b := range r.coveringBlocks(addr) {
			r.startReview(addr) // a client in a blocked network may have none yet
			source := b.Prefix
			if b.isNetwork {
				source = r.sourcePrefix(addr)
			}

			if usageByBlock[b.Prefix] == nil {
				usageByBlock[b.Prefix] = map[netip.Prefix]usageCounts{}
			}
			sum := usageByBlock[b.Prefix][source]
			sum.add(usage)
			usageByBlock[b.Prefix][source] = sum
		}
	}

	for _, b := range r.blocks {
		b.usageBySource = usageByBlock[b.Prefix]
		for _, usage := range b.usageBySource {
			b.add(usage)
		}
	}

	r.clientUsage = nil // release the memory
}

// sourceWithUsage is a blocked source that has had mail accepted or has logged in.
type sourceWithUsage struct {
	Source netip.Prefix `json:"source"`
	usageCounts
	Review          string `json:"review"` // its offences and its mail, in words
	Offences        int    `json:"offences"`
	MayBeLegitimate bool   `json:"may_be_legitimate"`

	assessment score.Assessment
}

// blockedSourcesWithUsage returns the blocked sources with accepted mail or logins, most active first.
func (r *replay) blockedSourcesWithUsage() []sourceWithUsage {
	all := map[netip.Prefix]usageCounts{}
	for _, b := range r.blocks {
		maps.Copy(all, b.usageBySource)
	}

	var list []sourceWithUsage
	for p, u := range all {
		review := r.reviews[r.sourcePrefix(p.Addr())]
		list = append(list, sourceWithUsage{
			Source:          p,
			usageCounts:     u,
			Review:          review.Describe(),
			Offences:        review.Offences(),
			MayBeLegitimate: review.MayBeLegitimate(),
			assessment:      review.Assessment(),
		})
	}

	slices.SortFunc(list, func(a, b sourceWithUsage) int {
		return cmp.Or(cmp.Compare(b.Accepted, a.Accepted), cmp.Compare(b.Logins, a.Logins), a.Source.Compare(b.Source))
	})
	return list
}
