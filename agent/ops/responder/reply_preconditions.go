package responder

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/detect/allowlist"
	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/bpf"
)

// With the setting tell_blocked, the agent answers the connections of blocked senders in place of the MTA, and rejects
// their mail with an explanation. This file checks whether that is safe. In the following cases it is not, and the
// packets of blocked senders are simply dropped:
//
//   - Senders verify our certificate through DANE (RFC 7672) or MTA-STS (RFC 8461). The agent's certificate differs
//     from the MTA's, so they would suspect interception.
//   - The domain has another MX, which would have accepted mail that a permanent rejection bounces.
//   - The MTA is behind a container's NAT, so connections never reach the responder.
//
// The checks return a risk, which is a sentence for the operator that says why replying is unsafe, or "" if it is safe.

const (
	safetyCheckInterval   = time.Hour
	unsafeRecheckInterval = 5 * time.Minute // replaces safetyCheckInterval while replying is not known to be safe
	peerPollInterval      = 5 * time.Second // how often to check for added or removed peers, which may be MX hosts
)

// monitorSafety periodically checks whether it is safe to reply to blocked senders, and records the result in r, until
// ctx is canceled.
func (r *Responder) monitorSafety(ctx context.Context) {
	for {
		peers := r.opts.Peers()
		mx, risk := r.checkSafety(ctx)

		r.mu.Lock()
		r.unsafeReason = risk
		if mx.name != "" && r.server == nil { // a running server keeps the name that is in its certificate
			r.mx = mx
		}
		r.mu.Unlock()

		wait := safetyCheckInterval
		if risk != "" {
			wait = unsafeRecheckInterval
		}
		if !waitForPeerChange(ctx, wait, peers, r.opts.Peers) {
			return
		}
	}
}

// waitForPeerChange blocks for the given duration, or until the set of cluster peers differs from previous. It returns
// false if ctx is canceled. A peer is represented by the block.Never rule that keeps its address from being blocked.
func waitForPeerChange(
	ctx context.Context, wait time.Duration, previous []block.Never, peers func() []block.Never,
) bool {
	isNew := func(peer block.Never) bool { return !slices.Contains(previous, peer) }

	end := time.Now().Add(wait)
	for time.Now().Before(end) {
		current := peers()
		if len(current) != len(previous) || slices.ContainsFunc(current, isNew) {
			return true
		}
		if !task.Sleep(ctx, peerPollInterval) {
			return false
		}
	}
	return true
}

// localMX identifies this host as the MX of a domain.
type localMX struct{ name, domain string }

// checkSafety runs the checks with the current state of the agent.
func (r *Responder) checkSafety(ctx context.Context) (mx localMX, risk string) {
	classifier := newMXClassifier(r.opts.OwnPrefixes, r.opts.OwnAddrs(), r.opts.Peers())
	return classifier.checkSafety(ctx, r.opts.Resolver.Public(), r.opts.MXPorts, r.opts.MXs.ConfiguredDomains())
}

// DescribePlan returns a sentence for `mxshield-agent check` that states whether blocked senders would get an SMTP
// reply explaining their block, and if not, why.
func DescribePlan(ctx context.Context, cfg *config.Config) string {
	mx, risk := checkConfig(ctx, cfg)
	if risk != "" {
		return "blocked senders would get no reject message: " + risk
	}
	return "blocked senders get a reject message from " + mx.name + ", at most once an hour"
}

// checkConfig is like [Responder.checkSafety] for an agent that is not running.
func checkConfig(ctx context.Context, cfg *config.Config) (mx localMX, risk string) {
	if cfg.DryRun {
		return localMX{}, dryRunReason
	}
	if err := bpf.CanAnswer(); err != nil {
		return localMX{}, hint.OneLine(err)
	}

	resolver, err := resolve.New(resolve.Options{Servers: cfg.DNS.Resolvers})
	if err != nil {
		return localMX{}, hint.OneLine(err)
	}
	defer resolver.Close()

	// The host's own addresses are among the rules for what is never blocked.
	rules, _ := allowlist.BaseRules(cfg.Allow, allowlist.TrustedHosts{}, cfg.DNS.Resolvers, cfg.Block.IncludePrivate)
	classifier := newMXClassifier(cfg.DNS.OwnPrefixes, allowlist.OwnAddrs(rules), allowlist.PeerRules(cfg.Cluster))
	return classifier.checkSafety(ctx, resolver.Public(), cfg.Ports.MX, cfg.OwnDomains)
}

// mxClassifier decides whether an MX is this host, a cluster peer or an unrelated server.
type mxClassifier struct {
	host        string         // name of this host, in lower case
	ownAddrs    []netip.Addr   // addresses of this host
	ownPrefixes []netip.Prefix // the operator's addresses from the config, such as public ones behind NAT
	peers       []block.Never  // names and addresses of the other cluster nodes, as never-block rules
}

func newMXClassifier(ownPrefixes []netip.Prefix, ownAddrs []netip.Addr, peers []block.Never) *mxClassifier {
	host, _ := os.Hostname() // without the name, the addresses decide
	return &mxClassifier{host: strings.ToLower(host), ownAddrs: ownAddrs, ownPrefixes: ownPrefixes, peers: peers}
}

// checkSafety checks that the MTA listens on the given ports outside a container, and then checks the configured
// domains and those in the mail server's config. It returns either this host's MX name or a risk.
func (m *mxClassifier) checkSafety(
	ctx context.Context, resolver allowlist.Resolver, ports []uint16, configuredDomains []string,
) (mx localMX, risk string) {
	if found, err := new(sessions.Set).HasListener(ports); err == nil && !found {
		return localMX{}, "no mail server is listening in the agent's network namespace " +
			"(it is stopped or runs in a container)"
	}
	if forwarded, err := sessions.ForwardedClients(ports); err == nil && len(forwarded) > 0 {
		return localMX{}, "connections to the mail server are forwarded to a container"
	}

	domains, _, err := allowlist.LocalDomains(ctx, nil, configuredDomains)
	if err != nil {
		return localMX{}, fmt.Sprintf("cannot get the list of domains from Postfix: %v", err)
	}
	return m.checkDomains(ctx, resolver, domains)
}

// isLocal reports whether an MX is this host, because its name or all of its addresses match.
func (m *mxClassifier) isLocal(name string, addrs []netip.Addr) bool {
	if name == m.host {
		return true
	}

	for _, a := range addrs {
		containsAddr := func(p netip.Prefix) bool { return p.Contains(a) }
		isOwn := slices.Contains(m.ownAddrs, a) || slices.ContainsFunc(m.ownPrefixes, containsAddr)
		if !isOwn {
			return false
		}
	}
	return len(addrs) > 0
}

// isPeer reports whether an MX is another cluster node, because its name or one of its addresses matches. The node
// mx2 matches the MX mx2.example.org.
func (m *mxClassifier) isPeer(name string, addrs []netip.Addr) bool {
	return slices.ContainsFunc(m.peers, func(peer block.Never) bool {
		node := strings.ToLower(peer.Peer)
		return node == name || strings.HasPrefix(name, node+".") || slices.ContainsFunc(addrs, peer.Prefix.Contains)
	})
}

// rankName rates how certain it is that a local MX is this host, from 1 to 3. The prefixes in the config may include
// the site's other MX hosts.
func (m *mxClassifier) rankName(name string, addrs []netip.Addr) int {
	hasOwnAddr := slices.ContainsFunc(addrs, func(a netip.Addr) bool { return slices.Contains(m.ownAddrs, a) })
	switch {
	case hasOwnAddr || name == m.host || strings.HasPrefix(name, m.host+"."):
		return 3
	case !m.isPeer(name, addrs):
		return 2
	}
	return 1
}

// checkDomains inspects the MX records of each domain. It returns this host's MX name if it is safe to reply to blocked
// senders, and otherwise the first reason why it is not.
func (m *mxClassifier) checkDomains(
	ctx context.Context, resolver allowlist.Resolver, domains []string,
) (mx localMX, risk string) {
	bestRank := 0
	for _, domain := range domains {
		hosts, err := lookupMXHosts(ctx, resolver, domain)
		if err != nil {
			return localMX{}, fmt.Sprintf("cannot look up the MX records of %s: %v", domain, err)
		}

		var local, unrelated []string
		for _, host := range hosts {
			addrs, err := lookupAddrs(ctx, resolver, host)
			switch {
			case err != nil:
				return localMX{}, fmt.Sprintf("cannot resolve %s, an MX of %s: %v", host, domain, err)
			case m.isLocal(host, addrs):
				local = append(local, host)
				if rank := m.rankName(host, addrs); rank > bestRank {
					mx = localMX{name: host, domain: domain}
					bestRank = rank
				}
			case len(addrs) > 0 && !m.isPeer(host, addrs):
				unrelated = append(unrelated, host)
			}
		}

		if len(local) == 0 {
			continue // this host receives no mail for the domain
		}
		if len(unrelated) > 0 {
			return localMX{}, fmt.Sprintf("%s has another MX that is not a cluster node: %s", domain, unrelated[0])
		}
		if risk := detectCertVerification(ctx, resolver, domain, local); risk != "" {
			return localMX{}, risk
		}
	}

	if mx.name == "" {
		return localMX{}, "this host is not an MX for any known domain; add one to own_domains in the config"
	}
	return mx, ""
}

// detectCertVerification returns an explanation if senders verify the certificates of the domain's MXs, and otherwise
// "". The agent does not fetch MTA-STS policies, so it assumes that each one is enforced.
func detectCertVerification(ctx context.Context, resolver allowlist.Resolver, domain string, hosts []string) string {
	for _, h := range hosts {
		ans, err := resolver.Lookup(ctx, "_25._tcp."+h, dns.TypeTLSA)
		if err != nil {
			return fmt.Sprintf("cannot look up the TLSA records of %s: %v", h, err)
		}
		if len(ans.Records) > 0 {
			return h + " has TLSA records (DANE), so senders would reject the agent's self-signed certificate"
		}
	}

	ans, err := resolver.Lookup(ctx, "_mta-sts."+domain, dns.TypeTXT)
	if err != nil {
		return fmt.Sprintf("cannot look up the MTA-STS record of %s: %v", domain, err)
	}
	for _, text := range ans.Texts() {
		if strings.HasPrefix(text, "v=STSv1") {
			return domain + " uses MTA-STS, so senders would reject the agent's self-signed certificate"
		}
	}
	return ""
}

// lookupMXHosts returns the MX host names of a domain. A domain without MX records is its own MX (RFC 5321, section
// 5.1).
func lookupMXHosts(ctx context.Context, resolver allowlist.Resolver, domain string) (hosts []string, err error) {
	ans, err := resolver.Lookup(ctx, domain, dns.TypeMX)
	if err != nil {
		return nil, err
	}

	for _, rr := range ans.Records {
		mx, ok := rr.(*dns.MX)
		if ok && mx.Mx != "." && len(hosts) < allowlist.MaxMXHosts { // "." is a null MX (RFC 7505)
			hosts = append(hosts, resolve.NormalizeName(mx.Mx))
		}
	}
	if len(ans.Records) == 0 && !ans.NXDomain {
		hosts = []string{domain}
	}
	return hosts, nil
}

// lookupAddrs returns the IPv4 and IPv6 addresses of a host. It fails if either query does.
func lookupAddrs(ctx context.Context, resolver allowlist.Resolver, host string) (list []netip.Addr, err error) {
	for _, qtype := range []uint16{dns.TypeA, dns.TypeAAAA} {
		ans, err := resolver.Lookup(ctx, host, qtype)
		if err != nil {
			return nil, err
		}
		list = append(list, ans.Addrs()...)
	}
	return list, nil
}
