package diagnose

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/detect/dnsallow"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/ops/diagnose/pasted"
)

// This file finds the hosts that send mail for a domain: those that its SPF record authorizes, its MX hosts, and the
// host of the same name. The number of DNS queries is bounded; package dnsallow has the limits for an SPF record.

// These constants identify the type of DNS record in which a sender was found.
const (
	ByName = "address" // an A or AAAA record of the name itself
	ByMX   = "mx"
	BySPF  = "spf"
)

const maxMXHosts = 10 // maximum number of MX records used

// Sender is an IP address or network that sends mail for a domain.
type Sender struct {
	Prefix  netip.Prefix
	Name    string // host name, if found in the DNS
	FoundBy string // where it was found, such as ByMX
}

// Senders is the result of looking up the senders of a domain.
type Senders struct {
	All          []Sender // sorted by prefix; a host has an entry for each record that names it
	StrictSPF    bool     // the SPF record was fully resolved and forbids all other hosts
	Incomplete   bool     // there may be more senders, for example because of SPF macros or a DNS timeout
	NXDomain     bool     // the name does not exist in the DNS
	LookupErrors []string // the failed lookups, each with its error
}

// isListed reports whether the DNS names a host as a sender.
func (found *Senders) isListed(a netip.Addr) bool {
	return slices.ContainsFunc(found.All, func(s Sender) bool { return s.Prefix.Contains(a) })
}

// isInPool reports whether the DNS names a host, but only in networks as wide as those of a provider: wider than a
// /24, or a /56 for IPv6.
func (found *Senders) isInPool(a netip.Addr) bool {
	minBits := 24
	if a.Is6() {
		minBits = 56
	}
	isNarrow := func(s Sender) bool { return s.Prefix.Contains(a) && s.Prefix.Bits() >= minBits }
	return found.isListed(a) && !slices.ContainsFunc(found.All, isNarrow)
}

// hasRecord reports whether a sender was found in the given type of record.
func (found *Senders) hasRecord(foundBy string) bool {
	return slices.ContainsFunc(found.All, func(s Sender) bool { return s.FoundBy == foundBy })
}

// hasSPF reports whether all hosts that the SPF record authorizes are known.
func (found *Senders) hasSPF() bool { return found.hasRecord(BySPF) && !found.Incomplete }

// FindSenders looks up the hosts that send mail for name. If ctx ends first, it returns the partial result.
func FindSenders(ctx context.Context, r dnsallow.Resolver, name string) Senders {
	f := senderFinder{ctx: ctx, resolver: r}
	var lookups task.Group
	lookups.Go(func() { f.lookupHost(name, ByName) })
	lookups.Go(func() { f.lookupMXHosts(name) })
	lookups.Go(func() { f.lookupSPF(name) })
	lookups.Wait()

	slices.SortFunc(f.result.All, func(a, b Sender) int {
		return cmp.Or(a.Prefix.Compare(b.Prefix), cmp.Compare(a.FoundBy, b.FoundBy), cmp.Compare(a.Name, b.Name))
	})
	slices.Sort(f.result.LookupErrors)
	f.result.Incomplete = f.result.Incomplete || len(f.result.LookupErrors) > 0
	return f.result
}

// A senderFinder collects the results of the concurrent lookups for one name.
type senderFinder struct {
	ctx      context.Context // context that was passed to FindSenders
	resolver dnsallow.Resolver

	// mu protects the lists in result. Each of its flags is written by only one goroutine.
	mu     sync.Mutex
	result Senders
}

func (f *senderFinder) recordError(format string, args ...any) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.result.LookupErrors = append(f.result.LookupErrors, fmt.Sprintf(format, args...))
}

func (f *senderFinder) add(s Sender) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.result.All = append(f.result.All, s)
}

// lookupHost adds the addresses of a host as senders.
func (f *senderFinder) lookupHost(name, foundBy string) {
	addrs := dnsallow.LookupAddresses(f.ctx, f.resolver, name, func(err error) {
		f.recordError("the IP addresses of %s: %s", name, describeDNSError(err))
	})
	for _, a := range addrs {
		f.add(Sender{pasted.HostPrefix(a), name, foundBy})
	}
}

// LookupMX returns up to 10 MX hosts of name, and reports whether the name exists in the DNS.
func LookupMX(ctx context.Context, r dnsallow.Resolver, name string) (hosts []string, exists bool, err error) {
	ans, err := r.Lookup(ctx, dns.Fqdn(name), dns.TypeMX)
	if err != nil {
		return nil, true, err
	}

	for _, rr := range ans.Records[:min(len(ans.Records), maxMXHosts)] {
		if mx, ok := rr.(*dns.MX); ok && mx.Mx != "." { // "." means that the domain accepts no mail (RFC 7505)
			hosts = append(hosts, resolve.NormalizeName(mx.Mx))
		}
	}
	return hosts, !ans.NXDomain, nil
}

// lookupMXHosts adds the addresses of the MX hosts of name as senders.
func (f *senderFinder) lookupMXHosts(name string) {
	hosts, exists, err := LookupMX(f.ctx, f.resolver, name)
	if err != nil {
		f.recordError("the MX records of %s: %s", name, describeDNSError(err))
		return
	}
	f.result.NXDomain = !exists

	var lookups task.Group
	defer lookups.Wait()
	for _, host := range hosts {
		lookups.Go(func() { f.lookupHost(host, ByMX) })
	}
}

// lookupSPF adds the networks that the SPF record of name authorizes as senders.
func (f *senderFinder) lookupSPF(name string) {
	spf, err := dnsallow.ExpandPartial(f.ctx, f.resolver, name)
	if err != nil {
		if !errors.Is(err, dnsallow.ErrNoSPF) {
			f.recordError("the SPF record of %s: %s", name, describeDNSError(err))
		}
		return
	}

	for _, m := range spf.Missing {
		f.recordError("part of the SPF record of %s: %s", name, m)
	}
	for _, p := range spf.Ranges {
		f.add(Sender{Prefix: p, FoundBy: BySPF})
	}

	f.result.Incomplete = spf.Incomplete || len(spf.Missing) > 0
	f.result.StrictSPF = !f.result.Incomplete && spf.IsStrict
}

// describeDNSError returns the cause of a failed lookup without the name, which the caller's message has already.
func describeDNSError(err error) string {
	if e, ok := errors.AsType[*resolve.Error](err); ok {
		return e.Kind.String()
	}
	return err.Error()
}
