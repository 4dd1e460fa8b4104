package reputation

import (
	"context"
	"net"
	"net/netip"
	"slices"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/dnsallow"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file reports what receiving mail servers check about one of the site's own addresses: its DNSBL history, its PTR
// record and, if the local MTA sends from it, the HELO name and the SPF records of the site's domains.

const (
	maxSPFDomains          = 50 // limit on the number of domains whose SPF record is evaluated
	maxConcurrentSPFChecks = 8
)

// MailHost provides the information about the local MTA that the checks need.
type MailHost struct {
	Resolver    Resolver
	OwnPrefixes []netip.Prefix                        // the site's own networks, from the dns.own setting
	Domains     func() []string                       // returns the local mail domains
	Helo        func(context.Context) (string, error) // returns the MTA's HELO name
}

// sendsFrom reports whether the local MTA sends mail from the address a. That is assumed if a is on a local interface,
// or if the dns.own setting lists it as a single address, as for a host behind NAT. It is not assumed for addresses in
// a listed network, because most of those belong to customers.
func (h *MailHost) sendsFrom(a netip.Addr) bool {
	if slices.Contains(h.OwnPrefixes, netip.PrefixFrom(a, a.BitLen())) {
		return true
	}

	local, _ := net.InterfaceAddrs()
	return slices.ContainsFunc(local, func(addr net.Addr) bool {
		p, err := netip.ParsePrefix(addr.String())
		return err == nil && p.Addr().Unmap() == a
	})
}

// InspectAddress returns the DNSBL history of an address and the results of live DNS checks, for `mxshieldctl
// reputation ADDR`.
func (m *Monitor) InspectAddress(ctx context.Context, a netip.Addr) (control.OwnAddressDetails, error) {
	if m.Checker == nil {
		return control.OwnAddressDetails{}, errNoOwnAddresses
	}
	known, ok := m.Checker.CanonicalAddr(a)
	if !ok {
		return control.OwnAddressDetails{}, errNeverMonitored(a)
	}

	history := m.Checker.History(known)[0]
	details := control.OwnAddressDetails{
		Address: known,
		Fit:     string(history.Suitability),
		Words:   history.Summary,
		Watched: append([]Period{}, history.Watched...), // never nil, so that the JSON has a list
		Sends:   m.Host.sendsFrom(a),
	}
	for year, n := range history.Mail {
		details.Mail = append(details.Mail, control.YearMail{Year: year, Messages: n})
	}
	slices.SortFunc(details.Mail, func(a, b control.YearMail) int { return b.Year - a.Year })

	var g task.Group
	g.Go(func() {
		names := m.Host.Resolver.FCrDNS(ctx, a)
		details.RDNS = names.State.String()
		for _, n := range names.Claimed {
			details.Names = append(details.Names, control.Name{Name: n, Verified: slices.Contains(names.Verified, n)})
		}
	})
	if details.Sends {
		g.Go(func() { details.Helo = m.Host.checkHelo(ctx, a) })
		g.Go(func() { details.SPF = m.Host.checkSPF(ctx, a) })
	}
	g.Wait()
	return details, nil
}

// checkHelo checks whether the MTA's HELO name resolves to the address a, which many receiving servers require.
func (h *MailHost) checkHelo(ctx context.Context, a netip.Addr) *control.OwnHelo {
	name, err := h.Helo(ctx)
	if err != nil || name == "" {
		return nil // the HELO name is available only for Postfix
	}

	failed := false
	addrs := dnsallow.LookupAddresses(ctx, h.Resolver, name, func(error) { failed = true })
	matches := "no"
	if slices.Contains(addrs, a) {
		matches = "yes"
	} else if failed {
		matches = "unknown"
	}
	return &control.OwnHelo{Name: name, Fits: matches}
}

// checkSPF evaluates whether the SPF record of each local domain authorizes the address a.
func (h *MailHost) checkSPF(ctx context.Context, a netip.Addr) []control.OwnSPF {
	domains := h.Domains()
	results := make([]control.OwnSPF, min(len(domains), maxSPFDomains))

	var g task.Group
	slots := make(chan struct{}, maxConcurrentSPFChecks)
	for i := range results {
		slots <- struct{}{}
		g.Go(func() {
			defer func() { <-slots }()
			results[i].Domain = domains[i]
			results[i].Result, results[i].Why = CheckSPF(ctx, h.Resolver, a, domains[i])
		})
	}
	g.Wait()
	return results
}

// MailCounter returns a callback that counts the messages accepted from the site's own addresses. It returns nil if no
// addresses are monitored.
func (m *Monitor) MailCounter() func(*maillog.Event) {
	if m.Checker == nil {
		return nil
	}
	return func(e *maillog.Event) {
		if e.Kind == maillog.Delivered {
			m.Checker.CountMail(e.Source, e.Time, e.Count)
		} else if e.RevokesDelivery {
			m.Checker.CountMail(e.Source, e.Time, -1)
		}
	}
}
