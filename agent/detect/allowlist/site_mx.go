package allowlist

import (
	"context"
	"encoding/json"
	"maps"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/store"
)

// This file tells the servers of this site from the other MX hosts of the local domains. All of them are exempt from
// automatic blocks. But the MX of a provider also serves other sites, so it does not show that a domain or a rejection
// is this site's.
//
// An MX belongs to this site if a node has its address. Behind NAT, no interface has that, so its name also counts: it
// may be in a local domain, or be the name of a node or of this host's mail server. If a domain has such an MX, as
// mx1.hoster.example, its other MX hosts in hoster.example belong to this site too.

const ownMXNamesKey = "own_mx_names" // key of mxNames in the state file

// mxNames holds the names that belong to the addresses in OwnMXs.addrsByDomain. It is saved, so that it is known before
// the first refresh and while the agent is stopped. Its maps are replaced, never modified in place.
type mxNames struct {
	Helo     string                 `json:"helo,omitempty"` // the name that the mail server sends in HELO
	ByDomain map[string]namesByAddr `json:"by_domain,omitempty"`
}

// namesByAddr holds the sorted MX names of each address of a domain.
type namesByAddr map[netip.Addr][]string

// decodeMXNames returns no names if the record is missing or damaged. The next refresh finds them again.
func decodeMXNames(record []byte) (names mxNames) {
	if json.Unmarshal(record, &names) != nil {
		return mxNames{}
	}
	return names
}

func (n mxNames) equal(other mxNames) bool {
	isSame := func(a, b namesByAddr) bool { return maps.EqualFunc(a, b, slices.Equal) }
	return n.Helo == other.Helo && maps.EqualFunc(n.ByDomain, other.ByDomain, isSame)
}

// refreshNames records the names of the addresses that a refresh has found. An address that has been kept after a
// failed lookup also keeps its names.
func (o *OwnMXs) refreshNames(ctx context.Context, addrsByDomain map[string][]netip.Addr, answers MXAnswers) {
	o.mu.Lock()
	previous := o.names
	o.mu.Unlock()

	current := mxNames{Helo: previous.Helo, ByDomain: map[string]namesByAddr{}}
	if helo, err := o.HeloName(ctx); err == nil || helo != "" {
		current.Helo = resolve.NormalizeName(helo)
	}
	for domain, addrs := range addrsByDomain {
		current.ByDomain[domain] = namesByAddr{}
		for _, a := range addrs {
			names := answers[domain].namesOf(a)
			if len(names) == 0 {
				names = previous.ByDomain[domain][a]
			}
			current.ByDomain[domain][a] = names
		}
	}
	if ctx.Err() != nil || current.equal(previous) {
		return
	}

	o.mu.Lock()
	o.names = current
	o.mu.Unlock()
	record, _ := json.Marshal(current) // encoding names and addresses cannot fail
	o.state.Put(ownMXNamesKey, record)
}

// namesOf returns the sorted names of the MX hosts that have an address.
func (a mxAnswer) namesOf(addr netip.Addr) (names []string) {
	for _, hosts := range []map[string][]netip.Addr{a.hosts, a.localHosts} {
		for name, addrs := range hosts {
			if slices.Contains(addrs, addr) {
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Nodes joins the names and addresses of nodes into one list for DomainsAndAddrs.
func Nodes(names []string, addrs []netip.Addr) []string {
	nodes := slices.Clone(names)
	for _, a := range addrs {
		nodes = append(nodes, a.String())
	}
	return nodes
}

// DomainsAndAddrs returns the local domains, and the addresses of those of their MX hosts that belong to this site.
// nodes has the names and IP addresses of the cluster's nodes, if the caller knows them.
func (o *OwnMXs) DomainsAndAddrs(nodes ...string) (domains []string, addrs []netip.Addr) {
	if o == nil {
		return nil, nil
	}

	o.mu.Lock()
	named := slices.Concat(o.configuredDomains, o.domains)
	addrsByDomain := o.addrsByDomain
	names := o.names
	o.mu.Unlock()

	return siteDomainsAndAddrs(named, addrsByDomain, names, nodes)
}

// SavedDomainsAndAddrs is like OwnMXs.DomainsAndAddrs, for the state file of a stopped agent. It returns nothing if the
// addresses cannot be read.
func SavedDomainsAndAddrs(state *store.Reader, nodes ...string) (domains []string, addrs []netip.Addr) {
	var addrsByDomain map[string][]netip.Addr
	record, err := state.ComponentState(ownMXKey)
	if err != nil || json.Unmarshal(record, &addrsByDomain) != nil {
		return nil, nil
	}

	record, _ = state.ComponentState(ownMXNamesKey) // an error has the effect of a missing record
	return siteDomainsAndAddrs(nil, addrsByDomain, decodeMXNames(record), nodes)
}

// siteDomainsAndAddrs returns the sorted local domains, which are the named ones and those with MX addresses, and the
// sorted addresses that belong to this site. An address without a known name is presumed to belong to it.
func siteDomainsAndAddrs(
	named []string, addrsByDomain map[string][]netip.Addr, names mxNames, nodes []string,
) (domains []string, addrs []netip.Addr) {
	domains = slices.AppendSeq(slices.Clone(named), maps.Keys(addrsByDomain))
	slices.Sort(domains)
	domains = slices.Compact(domains)

	hostName, _ := os.Hostname() // on error, the other names remain
	ownNames := append([]string{hostName, names.Helo}, nodes...)
	isOwn := func(mx string) bool {
		isMX := func(name string) bool { return strings.EqualFold(name, mx) }
		return slices.ContainsFunc(ownNames, isMX) || isInDomains(mx, domains)
	}

	for domain, list := range addrsByDomain {
		hostsOf := names.ByDomain[domain]
		var ownHosts []string
		for _, a := range list {
			if len(hostsOf[a]) == 0 || slices.ContainsFunc(hostsOf[a], isOwn) || slices.Contains(nodes, a.String()) {
				addrs = append(addrs, a)
				ownHosts = append(ownHosts, hostsOf[a]...)
			}
		}

		// A peer often has a short name, and a private address for the cluster.
		for _, a := range list {
			if shareParentDomain(hostsOf[a], ownHosts) {
				addrs = append(addrs, a)
			}
		}
	}
	slices.SortFunc(addrs, netip.Addr.Compare)
	return domains, slices.Compact(addrs)
}

// shareParentDomain reports whether a host name in a and one in b differ only in their first label. A top-level domain
// does not count as a parent.
func shareParentDomain(a, b []string) bool {
	for _, name := range a {
		_, parent, _ := strings.Cut(name, ".")
		hasSameParent := func(other string) bool {
			_, otherParent, _ := strings.Cut(other, ".")
			return otherParent == parent
		}
		if strings.Contains(parent, ".") && slices.ContainsFunc(b, hasSameParent) {
			return true
		}
	}
	return false
}

// isInDomains reports whether a host name is one of the sorted domains, or is below one.
func isInDomains(name string, domains []string) bool {
	for name != "" {
		if _, found := slices.BinarySearch(domains, name); found {
			return true
		}
		_, name, _ = strings.Cut(name, ".")
	}
	return false
}
