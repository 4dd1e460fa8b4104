package allowlist

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/netkey"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/store"
)

// A host without a public IPv4 address may get its IPv4 clients from a NAT64 translator, which maps them into an IPv6
// prefix. In the standard prefixes, each client is a source of its own; see package netkey. In a prefix of the
// provider, a block of one /64 can cover all of them. This file discovers such prefixes (RFC 7050), and exempts them
// from automatic blocks. The exemption also overrides the blocks of peers, and those made before the discovery.

const (
	// nat64Name has only the A records in nat64Addrs. A DNS64 resolver translates them into AAAA records.
	nat64Name            = "ipv4only.arpa."
	nat64Key             = "nat64" // key of the prefixes in the state file
	nat64RefreshInterval = 5 * time.Minute
	maxNAT64Prefixes     = 4
)

var nat64Addrs = [][4]byte{{192, 0, 0, 170}, {192, 0, 0, 171}}

// NAT64 tracks the provider's NAT64 prefixes.
type NAT64 struct {
	resolver Resolver
	state    *store.Writer
	onChange func() // called when the never-block rules change
	log      *slog.Logger

	mu       sync.Mutex
	prefixes []netip.Prefix // replaced, never modified in place
}

// NewNAT64 returns a NAT64 that starts with the prefixes saved in the state file.
func NewNAT64(r Resolver, state *store.Writer, onChange func(), log *slog.Logger) *NAT64 {
	return &NAT64{
		resolver: r,
		state:    state,
		onChange: onChange,
		log:      log,
		prefixes: store.ParsePrefixes(state.TakePersistedValue(nat64Key)),
	}
}

// Run refreshes the prefixes periodically until ctx is done.
func (n *NAT64) Run(ctx context.Context) {
	for {
		n.refresh(ctx, ThisHost(nil))
		if !task.Sleep(ctx, nat64RefreshInterval) {
			return
		}
	}
}

// refresh looks up the prefixes. If they have changed, it saves them and calls onChange.
func (n *NAT64) refresh(ctx context.Context, self Host) {
	prefixes, isKnown := LookUpNAT64(ctx, n.resolver, self)
	if !isKnown || slices.Equal(prefixes, n.currentPrefixes()) {
		return
	}

	n.mu.Lock()
	n.prefixes = prefixes
	n.mu.Unlock()

	n.state.Put(nat64Key, store.FormatPrefixes(prefixes))
	n.log.Info("NAT64 prefixes exempted from automatic blocks", "prefixes", prefixes)
	n.onChange()
}

func (n *NAT64) currentPrefixes() []netip.Prefix {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.prefixes
}

// Rules returns the never-block rules for the prefixes.
func (n *NAT64) Rules() []block.Never { return NAT64Rules(n.currentPrefixes()) }

// Status adds a note about each prefix to the status.
func (n *NAT64) Status(s *control.Status, _ map[string]string) {
	for _, p := range n.currentPrefixes() {
		s.Notes = append(s.Notes, fmt.Sprintf("IPv4 clients that arrive through the NAT64 prefix %s "+
			"are never blocked automatically (see `mxshieldctl manual interfaces`)", p))
	}
}

// NAT64Rules returns the never-block rules for NAT64 prefixes. An operator can still block a client in them.
func NAT64Rules(prefixes []netip.Prefix) (rules []block.Never) {
	for _, p := range prefixes {
		rules = append(rules, block.Never{Prefix: p, Rule: "NAT64 prefix of the provider", Sender: true})
	}
	return rules
}

// LookUpNAT64 returns the provider's NAT64 prefixes through which a host may get its IPv4 clients, sorted. isKnown is
// false if the lookup has failed, or if the host has no IPv6 address, as early in a boot.
func LookUpNAT64(ctx context.Context, r Resolver, self Host) (prefixes []netip.Prefix, isKnown bool) {
	if self.hasPublicIPv4() {
		return nil, true
	}
	if !self.hasIPv6() {
		return nil, false
	}

	answer, err := r.Lookup(ctx, nat64Name, dns.TypeAAAA)
	if err != nil {
		return nil, false
	}

	for _, rr := range answer.Records {
		a, ok := resolve.RecordAddr(rr)
		if !ok || !a.Is6() || !a.IsGlobalUnicast() || netkey.IsTranslated(a) {
			continue
		}
		if p, ok := nat64PrefixOf(a); ok {
			prefixes = append(prefixes, p)
		}
	}

	slices.SortFunc(prefixes, netip.Prefix.Compare)
	prefixes = slices.Compact(prefixes)
	return prefixes[:min(len(prefixes), maxNAT64Prefixes)], true
}

// nat64PrefixOf returns the prefix in which a is the translated form of one of nat64Addrs. It returns false for any
// other address, such as that of a resolver's search page.
func nat64PrefixOf(a netip.Addr) (netip.Prefix, bool) {
	for _, bits := range []int{96, 64, 56, 48, 40, 32} {
		p := netip.PrefixFrom(a, bits).Masked()
		for _, ipv4 := range nat64Addrs {
			if translate(p, ipv4) == a {
				return p, true
			}
		}
	}
	return netip.Prefix{}, false
}

// translate embeds an IPv4 address in a NAT64 prefix (RFC 6052, section 2.2).
func translate(p netip.Prefix, ipv4 [4]byte) netip.Addr {
	const reservedOctet = 8 // bits 64 to 71

	address := p.Addr().As16()
	i := p.Bits() / 8
	for _, octet := range ipv4 {
		if i == reservedOctet {
			i++
		}
		address[i] = octet
		i++
	}
	return netip.AddrFrom16(address)
}
