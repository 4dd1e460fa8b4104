package diagnose

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/detect/dnsallow"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/ops/diagnose/pasted"
)

// This file decides whether a host or domain belongs to this site, that is, to the operator of this node and its peers.
// The answer to a bounce depends on that: a rejection by mx.example.org is explained if that server is ours, and is
// otherwise referred to its operator. Where a failed DNS lookup leaves it open, the answer states that.

// Site holds the domains, host names and addresses of this installation. All names are in lower case.
type Site struct {
	Domains []string     // domains for which this site accepts mail
	Hosts   []string     // full or short names of this node and its peers
	Addrs   []netip.Addr // addresses of this node, its peers and the MX hosts of Domains
	Contact string       // the contact setting, which may be an email address in another domain
}

func (s *Site) isContact(mailbox string) bool {
	return strings.EqualFold(mailbox, strings.TrimPrefix(s.Contact, "mailto:"))
}

func (s *Site) hasAddr(a netip.Addr) bool { return a.IsValid() && slices.Contains(s.Addrs, a) }

func (s *Site) hasDomain(name string) bool {
	return slices.ContainsFunc(s.Domains, func(d string) bool { return resolve.InDomain(name, d) })
}

// hasName reports whether name is a host or domain of this site. It accepts short host names, which logs use.
func (s *Site) hasName(name string) bool {
	isHost := slices.ContainsFunc(s.Hosts, func(host string) bool {
		short, _, _ := strings.Cut(host, ".")
		return name == host || name == short
	})
	return name != "" && (isHost || s.hasDomain(name))
}

// maxOwnershipLookups limits how many names are resolved per helpdesk query to check whether they belong to this site.
const maxOwnershipLookups = 12

// isOwnHost reports whether a host belongs to this site. It also resolves the host's name, because behind NAT this node
// may not know the public address that appears in the text.
func (inq *inquiry) isOwnHost(host pasted.Host) bool {
	if inq.Site.hasAddr(host.Addr) || inq.Site.hasName(host.Name) {
		return true
	}
	return slices.ContainsFunc(inq.lookupAddrs(host.Name), inq.Site.hasAddr)
}

// reserveOwnershipLookup reports whether the limit allows another lookup. If not, name is recorded as unresolved.
func (inq *inquiry) reserveOwnershipLookup(name string) bool {
	if inq.ownershipLookupCount >= maxOwnershipLookups {
		inq.unresolved[name] = true
		return false
	}
	inq.ownershipLookupCount++
	return true
}

func (inq *inquiry) isUnresolved(name string) bool { return inq.unresolved[name] }

// lookupAddrs returns the IP addresses of a host, which it looks up only once. If a lookup fails, it records name as
// unresolved.
func (inq *inquiry) lookupAddrs(name string) []netip.Addr {
	addrs, isKnown := inq.hostAddrs[name]
	if isKnown || !strings.Contains(name, ".") || !inq.reserveOwnershipLookup(name) {
		return addrs
	}

	addrs = dnsallow.LookupAddresses(inq.ownershipCtx, inq.Resolver, name, func(error) {
		inq.unresolved[name] = true
	})
	inq.hostAddrs[name] = addrs
	return addrs
}

// acceptsMailFor reports whether this site accepts mail for domain. The agent cannot get the domain list from every
// MTA, so this also checks the MX records, once for each domain.
func (inq *inquiry) acceptsMailFor(domain string) bool {
	accepts, isKnown := inq.isOwnDomain[domain]
	if !isKnown {
		accepts = inq.Site.hasDomain(domain) || inq.hasOwnMX(domain)
		inq.isOwnDomain[domain] = accepts
	}
	return accepts
}

// hasOwnMX reports whether one of the MX hosts of domain belongs to this site.
func (inq *inquiry) hasOwnMX(domain string) bool {
	if !inq.reserveOwnershipLookup(domain) {
		return false
	}

	hosts, _, err := LookupMX(inq.ownershipCtx, inq.Resolver, domain)
	if err != nil {
		inq.unresolved[domain] = true
		return false
	}

	for _, name := range hosts {
		if inq.isOwnHost(pasted.Host{Name: name}) {
			return true
		}
	}
	if slices.ContainsFunc(hosts, inq.isUnresolved) { // isOwnHost has marked those whose lookup failed
		inq.unresolved[domain] = true
	}
	return false
}

// isOwnMailbox reports whether an email address is in a domain for which this site accepts mail.
func (inq *inquiry) isOwnMailbox(mailbox string) bool {
	domain, ok := pasted.DomainOf(mailbox)
	return ok && inq.acceptsMailFor(domain)
}

// ownershipCaveat returns a sentence that explains why it is uncertain whether a server belongs to this site. If the
// text does not identify the server, the domains of the recipients stand for it. The result is "" if the server is
// certainly external. Call it after isOwnHost or isOwnMailbox, which record the names that did not resolve.
func (inq *inquiry) ownershipCaveat(server pasted.Host, recipients []string) string {
	names := []string{server.Name}
	if !server.Known() {
		names = nil
		for _, mailbox := range recipients {
			if domain, ok := pasted.DomainOf(mailbox); ok {
				names = append(names, domain)
			}
		}
	}

	switch {
	case slices.ContainsFunc(names, inq.isUnresolved):
		return "A DNS lookup failed, so it is unclear whether that is one of your servers. Try again in a minute."
	case len(inq.Site.Domains) == 0 && !slices.ContainsFunc(inq.Site.Addrs, isPublicAddr):
		return "It is unclear whether that is one of your servers, because this host has no public IP address. " +
			"List your domains under own_domains in the config."
	}
	return ""
}

func isPublicAddr(a netip.Addr) bool { return a.IsGlobalUnicast() && !a.IsPrivate() }
