package score

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// This file exempts from blocks the sources (IPv4 addresses or IPv6 networks) whose block would affect third parties:
//
//   - The MX hosts of the local domains.
//   - Major senders, which deliver a large share of all accepted mail. They may be load balancers or filtering
//     services, which pass on the offences of their clients as well as their mail.
//   - Shared addresses (see sharedaddr.go). These are relays, which deliver mail for many sender domains, and sources
//     from which many users log in, such as NAT gateways.

// An Exemption describes why a source is not blocked automatically. Without an explanation, it stands for none.
type Exemption struct {
	Prefix         netip.Prefix
	Reason         string // short human-readable reason; empty for an MX host
	SubmissionOnly bool   // the exemption covers only the submission ports

	explanation string
}

// covers reports whether the exemption prevents a block of the ports in scope.
func (e Exemption) covers(scope block.Scope) bool {
	return e.explanation != "" && (!e.SubmissionOnly || scope == block.ScopeAll)
}

// exemption returns the exemption of a source.
func (s *Scorer) exemption(k sourceKey, at uint32) Exemption {
	if mx, ok := s.site.localMXHosts[k]; ok {
		explanation := "it is an MX host of a local domain (" + mx.String() + ")"
		return Exemption{Prefix: s.keys.prefix(k), explanation: explanation}
	}
	return s.trafficExemption(k, at)
}

// trafficExemption returns the exemption that a source has for its mail or logins. A source that was blocked before is
// no relay, because its many sender domains may be forged.
func (s *Scorer) trafficExemption(k sourceKey, at uint32) Exemption {
	_, r, _ := s.sources.get(k)
	wasBlocked := r != nil && r.priorBlocks > 0
	shared := s.site.sharedAddrAt(k, at)

	e := Exemption{Prefix: s.keys.prefix(k)}
	switch {
	case s.site.isMajorSender(k, at):
		e.Reason = "its share of accepted mail, 10% or more in the last 24 hours"
		e.explanation = s.site.volume.shareOf(k, at).describe()
	case shared.isRelay() && !wasBlocked && !shared.onlyTriesUnknownRecipients(at):
		e.Reason = "the many senders whose mail it delivers"
		e.explanation = fmt.Sprintf("it delivered mail from %d or more sender domains to %d or more recipients, "+
			"in %d different hours of the last few days, "+
			"and may be a load balancer, NAT gateway, forwarder or filtering service; %s",
			minRelaySenders, minRelayRecipients, shared.countDistinct(distinctHours), hiddenClientsHint)
	case shared.hasManyUsers():
		e.Reason = "the many users who log in from it"
		e.SubmissionOnly = true
		e.explanation = fmt.Sprintf("%d or more users logged in from it in the last few days, so it may be a NAT "+
			"gateway, webmail server or load balancer; the submission ports stay open to it", minSharedUsers)
	}
	return e
}

// Exemptions returns the sources that are currently exempt from automatic blocks for their mail or logins. An MX host
// is listed only for these too, because the allowlist has its address, though not the rest of its IPv6 network.
func (s *Scorer) Exemptions(now time.Time) (list []Exemption) {
	at := s.clock.seconds(now)
	seen := map[sourceKey]bool{}
	add := func(k sourceKey) {
		if seen[k] {
			return
		}
		seen[k] = true
		if e := s.trafficExemption(k, at); e.Reason != "" {
			list = append(list, e)
		}
	}

	for shared := range s.site.sharedAddrs.all {
		if shared.isRelay() || shared.hasManyUsers() {
			add(shared.key)
		}
	}
	for i := range s.site.volume.hours {
		for _, counter := range s.site.volume.hours[i].bySource.Counters() {
			add(counter.Key)
		}
	}
	return list
}

// CheckCollateral returns why blocking p would affect the mail or logins of third parties, or "" if it would not. A
// source that is exempted for this reason appears in Notices for a day.
func (s *Scorer) CheckCollateral(p netip.Prefix, scope block.Scope, now time.Time) string {
	at := s.clock.seconds(now)
	if isNetwork := p.Bits() < s.keys.sourceBits(p); isNetwork {
		exemptions := s.Exemptions(now)
		for k := range s.site.localMXHosts {
			exemptions = append(exemptions, s.exemption(k, at))
		}
		for _, e := range exemptions {
			if p.Overlaps(e.Prefix) && e.covers(scope) {
				return fmt.Sprintf("the network contains %s, which is exempt: %s", e.Prefix, e.explanation)
			}
		}
		return ""
	}

	k := s.keys.sourceKey(p.Addr())
	e := s.exemption(k, at)
	if !e.covers(scope) {
		return ""
	}
	if s.site.notices.exemptions.add(k, at) {
		s.site.notices.enqueue(exemptionNotice(e.Prefix, at, e.explanation))
	}
	return e.explanation
}

const maxOwnMX = 1000

// SetOwnMX sets the addresses of the MX hosts of the local domains, replacing the previous list. It keeps at most
// maxOwnMX of them.
func (s *Scorer) SetOwnMX(list []netip.Addr) {
	own := make(map[sourceKey]netip.Addr, len(list))
	for _, a := range list {
		a = a.WithZone("").Unmap()
		if a.IsValid() && !a.IsUnspecified() && len(own) < maxOwnMX {
			own[s.keys.sourceKey(a)] = a
		}
	}
	s.site.localMXHosts = own
}

// These constants define a major sender, which is a source that delivers so much of the inbound mail that it is exempt
// from blocks. See isMajorSender.
const (
	// minMajorSenderMessages is the number of messages that a source must have delivered in the last day to be exempt
	// from blocks as a major sender.
	minMajorSenderMessages = 20
	// minMajorSenderHours is the number of different hours in which a source must have delivered mail to be exempt from
	// blocks as a major sender. It does not apply to a source that delivers half of all mail, from several domains.
	minMajorSenderHours = 3
	// minMajorSenderRecipients is the number of distinct recipients that a source must reach to be exempt from blocks
	// as a major sender. A source with fewer may be an attacker that sends to its own mailbox.
	minMajorSenderRecipients = 6
	// A source is assumed to be a load balancer if all other sources together deliver less than 1/loadBalancerRatio of
	// the mail.
	loadBalancerRatio = 32
)

// isMajorSender reports whether a source delivers so much of the inbound mail that it must not be blocked. The source
// must normally also reach several recipients, so that an attacker cannot qualify by sending to its own mailbox.
func (site *siteProfile) isMajorSender(k sourceKey, at uint32) bool {
	share := site.volume.shareOf(k, at)
	if !share.isMajorShare() {
		return false
	}

	isLoadBalancer := uint64(share.total-share.fromSource)*loadBalancerRatio < uint64(share.total)
	if isLoadBalancer {
		return true
	}

	// Without an entry, the number of recipients is unknown, and the source gets the benefit of the doubt.
	shared := site.sharedAddrs.get(k)
	if shared == nil {
		return true
	}
	isOneMailing := share.activeHours < minMajorSenderHours && shared.countDistinct(distinctSenders) == 1
	return !isOneMailing && shared.countDistinct(distinctRecipients) >= minMajorSenderRecipients
}

// BringMostMail reports whether the clients together have brought half of the last day's mail, or there was none.
// Unlike isMajorSender, it needs no number of messages, so it also holds on a tiny site.
func (s *Scorer) BringMostMail(clients []netip.Addr, now time.Time) bool {
	var sources []sourceKey // IPv6 clients may share one
	var fromClients, total uint64
	for _, a := range clients {
		k := s.keys.sourceKey(a)
		if slices.Contains(sources, k) {
			continue
		}
		sources = append(sources, k)

		share := s.site.volume.shareOf(k, s.clock.seconds(now))
		fromClients += uint64(share.fromSource)
		total = uint64(share.total)
	}
	return len(clients) > 0 && 2*fromClients >= total
}

// isMajorShare reports whether blocking the source would stop a large part of all mail.
func (s mailShare) isMajorShare() bool {
	isHalf := s.fromSource >= s.total-s.fromSource
	isRegularTenth := s.activeHours >= minMajorSenderHours && uint64(s.fromSource)*10 >= uint64(s.total)
	return s.fromSource >= minMajorSenderMessages && (isHalf || isRegularTenth)
}

// describe explains the exemption of a major sender. It rounds the share down to a multiple of five percent, so that
// the text does not change with every message.
func (s mailShare) describe() string {
	share := "all"
	if percent := uint64(s.fromSource) * 20 / uint64(s.total) * 5; percent < 100 {
		share = fmt.Sprintf("%d%% or more", percent)
	}
	return fmt.Sprintf("it sent %s of the mail accepted in the last 24 hours "+
		"and may be a load balancer, NAT gateway or filtering service; %s", share, hiddenClientsHint)
}

// hiddenClientsHint ends the explanation of an exempt source that may be a proxy.
const hiddenClientsHint = "if it hides the real clients' IP addresses, they cannot be blocked here: " +
	"enable the PROXY protocol, or run mxshield on that host"
