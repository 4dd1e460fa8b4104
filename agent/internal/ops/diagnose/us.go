package diagnose

import (
	"context"
	"net/netip"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/internal/detect/dnsallow"
)

// Us is who we are. Everything in it is in lower case.
type Us struct {
	Domains []string     // that we take mail for
	Hosts   []string     // names of this host and of the other members, full or short
	Addrs   []netip.Addr // of this host, of the other members, and of the mail exchangers of our domains
}

func (u *Us) hasAddr(a netip.Addr) bool { return a.IsValid() && slices.Contains(u.Addrs, a) }

func (u *Us) hasDomain(name string) bool {
	return slices.ContainsFunc(u.Domains, func(d string) bool { return Under(name, d) })
}

// hasName says whether a name is that of a host or domain of ours. Logs have short names.
func (u *Us) hasName(name string) bool {
	return name != "" && (u.hasDomain(name) || slices.ContainsFunc(u.Hosts, func(h string) bool {
		short, _, _ := strings.Cut(h, ".")
		return name == h || name == short
	}))
}

// maxNames is how many names are looked up for one answer to find out whether they are ours.
const maxNames = 12

// ours says whether a host is one of us. What the text says of its address may be wrong behind a NAT, so a name is looked up too.
func (c *inquiry) ours(h Host) bool {
	if c.Us.hasAddr(h.Addr) || c.Us.hasName(h.Name) {
		return true
	}
	if !strings.Contains(h.Name, ".") {
		return false
	}
	if c.asked >= maxNames {
		c.untold = append(c.untold, h.Name)
		return false
	}
	c.asked++
	return slices.ContainsFunc(c.addresses(c.us, h.Name), c.Us.hasAddr)
}

func (c *inquiry) addresses(ctx context.Context, name string) []netip.Addr {
	return dnsallow.Addresses(ctx, c.Resolver, name, func(error) {
		c.untold = append(c.untold, name)
		c.note("The DNS did not tell in time: the addresses of " + name + ".")
	})
}

// takesMail says whether we take mail for a domain. Not every mail server tells the agent its domains, so the DNS is asked too.
func (c *inquiry) takesMail(domain string) bool {
	if c.Us.hasDomain(domain) {
		return true
	}
	if c.asked >= maxNames {
		c.untold = append(c.untold, domain)
		return false
	}
	c.asked++
	hosts, _, err := Exchangers(c.us, c.Resolver, domain)
	if slices.ContainsFunc(hosts, func(h string) bool { return c.ours(Host{Name: h}) }) {
		return true
	}
	if err != nil || slices.ContainsFunc(hosts, func(h string) bool { return slices.Contains(c.untold, h) }) {
		c.untold = append(c.untold, domain)
	}
	return false
}

// strange says why nobody can tell whether a host is one of us; empty: it is not.
func (c *inquiry) strange(by Host, to []string) string {
	names := []string{by.Name}
	if !by.Known() {
		names = nil
		for _, m := range to {
			if d, ok := DomainOf(m); ok {
				names = append(names, d)
			}
		}
	}
	switch {
	case slices.ContainsFunc(names, func(n string) bool { return slices.Contains(c.untold, n) }):
		return "The DNS does not tell now whether that is one of your servers. Ask again in a minute."
	case len(c.Us.Domains) == 0 && !slices.ContainsFunc(c.Us.Addrs, public):
		return "Whether that is one of your servers is not known, because this host has no public address. Name your domains in the config: own_domains."
	}
	return ""
}

func public(a netip.Addr) bool { return a.IsGlobalUnicast() && !a.IsPrivate() }

// isOurs says whether a mail address is in a domain that we take mail for.
func (c *inquiry) isOurs(mailbox string) bool {
	d, ok := DomainOf(mailbox)
	return ok && c.takesMail(d)
}
