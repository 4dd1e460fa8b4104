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
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/bpf"
)

// This file checks whether it is safe to reply to blocked senders. In these cases it is not, and their packets are
// dropped as they are without tell_blocked:
//
//   - Senders verify our certificate through DANE (RFC 7672) or MTA-STS (RFC 8461). The agent's certificate differs
//     from the MTA's, so they would suspect interception.
//   - The domain has another MX, which would have accepted mail that a permanent rejection bounces.
//   - The MTA is behind a container's NAT, so connections never reach the responder.

const (
	safetyCheckInterval   = time.Hour
	unsafeRecheckInterval = 5 * time.Minute // replaces safetyCheckInterval while replying is not known to be safe
	peerPollInterval      = 5 * time.Second // how often to check for added or removed peers, which may be MX hosts
)

// monitorSafety periodically checks whether it is safe to reply to blocked senders, until ctx is canceled.
func (r *Responder) monitorSafety(ctx context.Context) {
	for {
		peers := r.opts.Peers()
		name, risk := r.checkSafety(ctx)
		r.mu.Lock()
		if r.unsafeReason = risk; name != "" && r.server == nil {
			r.name = name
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
// false if ctx is canceled.
func waitForPeerChange(ctx context.Context, wait time.Duration, previous []block.Never, peers func() []block.Never) bool {
	same := func(list []block.Never) bool { // the comparison ignores order
		return len(list) == len(previous) && !slices.ContainsFunc(list, func(n block.Never) bool { return !slices.Contains(previous, n) })
	}
	for end := time.Now().Add(wait); time.Now().Before(end) && same(peers()); {
		select {
		case <-ctx.Done():
			return false
		case <-time.After(peerPollInterval):
		}
	}
	return true
}

// checkSafety returns this host's MX name if it is safe to reply to blocked senders, and otherwise the reason why it is
// not.
func (r *Responder) checkSafety(ctx context.Context) (name, risk string) {
	classifier := newMXClassifier(r.opts.Config, r.opts.OwnAddrs(), r.opts.Peers())
	return classifier.checkSafety(ctx, r.opts.Resolver, r.opts.Config.MXPorts, r.opts.MXs.ConfiguredDomains())
}

// DescribePlan returns a sentence for `mxshield-agent check` that states whether blocked senders would get an SMTP
// reply explaining their block, and if not, why.
func DescribePlan(ctx context.Context, cfg *config.Config) string {
	name, risk := "", ""
	if cfg.DryRun {
		risk = dryRunReason
	} else if err := bpf.CanAnswer(); err != nil {
		risk = hint.OneLine(err)
	} else if r, err := resolve.New(resolve.Options{Servers: cfg.DNS.Resolvers}); err != nil {
		risk = hint.OneLine(err)
	} else {
		defer r.Close()
		never, _ := allowlist.BaseRules(cfg, cfg.Allow, nil)
		name, risk = newMXClassifier(cfg, allowlist.OwnAddrs(never), allowlist.PeerRules(cfg.Cluster)).checkSafety(ctx, r, cfg.MXPorts, cfg.OwnDomains)
	}
	if risk != "" {
		return "blocked senders would hear nothing: " + risk
	}
	return "blocked senders hear from " + name + " why they are blocked, once an hour"
}

// checkSafety returns this host's MX name if it is safe to reply to blocked senders, and otherwise the reason why it is
// not.
func (m *mxClassifier) checkSafety(ctx context.Context, r allowlist.Resolver, ports []uint16, named []string) (name, risk string) {
	if why := detectContainer(ports); why != "" {
		return "", why
	}
	domains, _, err := allowlist.LocalDomains(ctx, named)
	if err != nil {
		return "", fmt.Sprintf("Postfix does not tell its domains: %v", err)
	}
	return m.checkDomains(ctx, r, domains)
}

// detectContainer returns an explanation if the MTA appears to run in a container, and otherwise "".
func detectContainer(ports []uint16) string {
	if on, err := sessions.ListeningPorts(ports); err == nil && len(on) == 0 {
		return "no mail server listens in the agent's network namespace: it is stopped, or in a container"
	}
	if list, err := sessions.ForwardedClients(ports); err == nil && len(list) > 0 {
		return "the connections to the mail server are passed on to a container"
	}
	return ""
}

// mxClassifier decides whether an MX is this host, a cluster peer or an unrelated server.
type mxClassifier struct {
	host       string         // name of this host
	localAddrs []netip.Prefix // addresses of this host, including public ones behind NAT
	peers      []block.Never
}

func newMXClassifier(cfg *config.Config, own []netip.Addr, members []block.Never) *mxClassifier {
	p := &mxClassifier{localAddrs: slices.Clone(cfg.DNS.OwnPrefixes), peers: members}
	if name, err := os.Hostname(); err == nil {
		p.host = strings.ToLower(name)
	}
	for _, a := range own {
		p.localAddrs = append(p.localAddrs, netip.PrefixFrom(a, a.BitLen()))
	}
	return p
}

// isLocal reports whether an MX is this host, because its name or all of its addresses match.
func (m *mxClassifier) isLocal(name string, addrs []netip.Addr) bool {
	return name == m.host || len(addrs) > 0 && !slices.ContainsFunc(addrs, func(a netip.Addr) bool {
		return !slices.ContainsFunc(m.localAddrs, func(of netip.Prefix) bool { return of.Contains(a) })
	})
}

// isPeer reports whether an MX is another cluster node, because its name or one of its addresses matches.
func (m *mxClassifier) isPeer(name string, addrs []netip.Addr) bool {
	return slices.ContainsFunc(m.peers, func(n block.Never) bool {
		member := strings.ToLower(strings.TrimPrefix(n.Rule, "cluster peer "))
		return member == name || strings.HasPrefix(name, member+".") || slices.ContainsFunc(addrs, n.Prefix.Contains)
	})
}

// checkDomains inspects the MX records of each domain. It returns this host's MX name if it is safe to reply to blocked
// senders, and otherwise the first reason why it is not.
func (m *mxClassifier) checkDomains(ctx context.Context, r allowlist.Resolver, domains []string) (name, risk string) {
	for _, d := range domains {
		hosts, err := lookupMXHosts(ctx, r, d)
		if err != nil {
			return "", fmt.Sprintf("the MXs of %s cannot be looked up: %v", d, err)
		}
		var here, other []string
		for _, h := range hosts {
			addrs, err := lookupAddrs(ctx, r, h)
			switch {
			case err != nil:
				return "", fmt.Sprintf("%s, an MX of %s, cannot be looked up: %v", h, d, err)
			case m.isLocal(h, addrs):
				here = append(here, h)
			case len(addrs) > 0 && !m.isPeer(h, addrs):
				other = append(other, h)
			}
		}
		if len(here) == 0 {
			continue // this host receives no mail for the domain
		}
		if len(other) > 0 {
			return "", fmt.Sprintf("%s has another MX that is no host of the cluster: %s", d, other[0])
		}
		if risk := detectCertVerification(ctx, r, d, here); risk != "" {
			return "", risk
		}
		if name == "" {
			name = here[0]
		}
	}
	if name == "" {
		return "", "no domain is known whose MX is this host: name one under own_domains"
	}
	return name, ""
}

// detectCertVerification returns an explanation if senders verify the certificates of the domain's MXs, and otherwise
// "". The agent does not fetch MTA-STS policies, so it assumes that each one is enforced.
func detectCertVerification(ctx context.Context, r allowlist.Resolver, domain string, hosts []string) string {
	for _, h := range hosts {
		ans, err := r.Lookup(ctx, "_25._tcp."+h, dns.TypeTLSA)
		if err != nil {
			return fmt.Sprintf("whether %s has TLSA records cannot be looked up: %v", h, err)
		}
		if len(ans.Records) > 0 {
			return h + " has TLSA records: senders would take the agent for an attacker"
		}
	}
	ans, err := r.Lookup(ctx, "_mta-sts."+domain, dns.TypeTXT)
	if err != nil {
		return fmt.Sprintf("whether %s has MTA-STS cannot be looked up: %v", domain, err)
	}
	for _, rr := range ans.Records {
		if txt, ok := rr.(*dns.TXT); ok && strings.HasPrefix(strings.Join(txt.Txt, ""), "v=STSv1") {
			return domain + " has MTA-STS: senders would take the agent for an attacker"
		}
	}
	return ""
}

// lookupMXHosts returns the MX host names of a domain. A domain without MX records is its own MX (RFC 5321, section
// 5.1).
func lookupMXHosts(ctx context.Context, r allowlist.Resolver, domain string) (hosts []string, err error) {
	ans, err := r.Lookup(ctx, domain, dns.TypeMX)
	if err != nil {
		return nil, err
	}
	for _, rr := range ans.Records {
		if mx, ok := rr.(*dns.MX); ok && mx.Mx != "." && len(hosts) < allowlist.MaxMXHosts { // "." is a null MX (RFC 7505)
			hosts = append(hosts, strings.ToLower(strings.TrimSuffix(mx.Mx, ".")))
		}
	}
	if len(ans.Records) == 0 && !ans.NXDomain {
		hosts = []string{domain}
	}
	return hosts, nil
}

func lookupAddrs(ctx context.Context, r allowlist.Resolver, host string) (list []netip.Addr, err error) {
	for _, t := range []uint16{dns.TypeA, dns.TypeAAAA} {
		ans, err := r.Lookup(ctx, host, t)
		if err != nil {
			return nil, err
		}
		for _, rr := range ans.Records {
			if a, ok := resolve.RecordAddr(rr); ok {
				list = append(list, a)
			}
		}
	}
	return list, nil
}
