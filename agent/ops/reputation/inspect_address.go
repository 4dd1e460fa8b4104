package reputation

import (
	"context"
	"net"
	"net/netip"
	"slices"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/dnsallow"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/parse/maillog"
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

// InspectAddress returns the DNSBL history of an address and the results of live DNS checks. It implements
// `mxshieldctl reputation ADDR`.
func (m *Monitor) InspectAddress(ctx context.Context, addr netip.Addr) (control.OwnAddressDetails, error) {
	if m.Checker == nil {
		return control.OwnAddressDetails{}, errNoOwnAddresses
	}
	monitored, ok := m.Checker.CanonicalAddr(addr) // for IPv6, this may be the first address of the /64
	if !ok {
		return control.OwnAddressDetails{}, errNeverMonitored(addr)
	}

	// The last scheduled check may predate a listing or a delisting.
	if len(m.lists.Lists()) > 0 {
		m.Checker.refresh(ctx, monitored)
	}

	history := m.Checker.History(monitored)[0]
	details := control.OwnAddressDetails{
		Address: monitored,
		Fit:     string(history.Suitability),
		Words:   history.Summary,                        // the assessment as a sentence
		Watched: append([]Period{}, history.Watched...), // never nil, so that the JSON has a list
		Sends:   m.Host.sendsFrom(addr),
	}
	for year, n := range history.Mail {
		details.Mail = append(details.Mail, control.YearMail{Year: year, Messages: n})
	}
	slices.SortFunc(details.Mail, func(a, b control.YearMail) int { return b.Year - a.Year })

	// Receiving servers see the public records.
	host := m.Host
	var public *resolve.Resolver
	if system, ok := host.Resolver.(*resolve.Resolver); ok {
		public = system.Public()
		host.Resolver = public
	}

	// Run the DNS checks concurrently. Each sets its own fields.
	var checks task.Group
	checks.Go(func() {
		// A name in a PTR record is verified if it resolves back to the address (forward-confirmed reverse DNS).
		names := host.Resolver.FCrDNS(ctx, addr)
		details.RDNS = names.State.String()
		for _, name := range names.Claimed {
			isVerified := slices.Contains(names.Verified, name)
			details.Names = append(details.Names, control.Name{Name: name, Verified: isVerified})
		}
	})
	if details.Sends {
		checks.Go(func() { details.Helo = host.checkHelo(ctx, addr) })
		checks.Go(func() { details.SPF = host.checkSPF(ctx, addr) })
	}
	checks.Wait()

	if public != nil {
		if note := public.StubNote(checkedNames(addr, &details)); note != "" {
			details.Words += "; note: " + note
		}
	}
	return details, nil
}

// checkedNames returns the DNS names that the details of addr describe.
func checkedNames(addr netip.Addr, details *control.OwnAddressDetails) []string {
	reverseName, _ := dns.ReverseAddr(addr.String())
	names := []string{reverseName}
	for _, ptr := range details.Names {
		names = append(names, ptr.Name)
	}
	if details.Helo != nil {
		names = append(names, details.Helo.Name)
	}
	for _, spf := range details.SPF {
		names = append(names, spf.Domain)
	}
	return names
}

// sendsFrom reports whether the local MTA sends mail from addr. That is assumed if addr is on a local interface,
// or if the dns.own setting lists it as a single address, as for a host behind NAT. It is not assumed for addresses in
// a listed network, because most of those belong to customers.
func (h *MailHost) sendsFrom(addr netip.Addr) bool {
	if slices.Contains(h.OwnPrefixes, netip.PrefixFrom(addr, addr.BitLen())) {
		return true
	}

	local, _ := net.InterfaceAddrs()
	return slices.ContainsFunc(local, func(interfaceAddr net.Addr) bool {
		p, err := netip.ParsePrefix(interfaceAddr.String())
		return err == nil && p.Addr().Unmap() == addr
	})
}

// checkHelo checks whether the MTA's HELO name resolves to addr, which many receiving servers require.
func (h *MailHost) checkHelo(ctx context.Context, addr netip.Addr) *control.OwnHelo {
	name, err := h.Helo(ctx)
	if err != nil || name == "" {
		return nil // the MTA may send any name
	}

	lookupFailed := false
	heloAddrs := dnsallow.LookupAddresses(ctx, h.Resolver, name, func(error) { lookupFailed = true })
	matches := "no"
	if slices.Contains(heloAddrs, addr) {
		matches = "yes"
	} else if lookupFailed {
		matches = "unknown"
	}
	return &control.OwnHelo{Name: name, Fits: matches}
}

// checkSPF evaluates whether the SPF record of each local domain authorizes addr.
func (h *MailHost) checkSPF(ctx context.Context, addr netip.Addr) []control.OwnSPF {
	domains := h.Domains()
	domains = domains[:min(len(domains), maxSPFDomains)]

	semaphore := make(chan struct{}, maxConcurrentSPFChecks)
	return task.Map(domains, func(domain string) control.OwnSPF {
		semaphore <- struct{}{}
		defer func() { <-semaphore }()
		result, reason := CheckSPF(ctx, h.Resolver, addr, domain)
		return control.OwnSPF{Domain: domain, Result: result, Why: reason}
	})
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
		} else if e.RevokesDelivery { // a message that was counted turned out not to be accepted
			m.Checker.CountMail(e.Source, e.Time, -1)
		}
	}
}
