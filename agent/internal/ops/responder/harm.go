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

// This file finds out whether answers to blocked senders would do harm. Then they hear nothing, as without tell_blocked.
//
//   - A sender that verifies our certificate, by DANE (RFC 7672) or MTA-STS (RFC 8461), believes that somebody has intercepted the
//     connection: the agent has another certificate than the mail server.
//   - A refusal for good makes a sender return mail that another MX of the domain would have taken.
//   - Behind a container's NAT the answers are never heard.

const (
	harmEvery = time.Hour
	harmAgain = 5 * time.Minute // while answers would do harm, or that is not known
	harmSoon  = 5 * time.Second // after another host has joined the cluster, or left it: it may be an MX of our domains
)

// watchHarm looks regularly until ctx ends.
func (t *Responder) watchHarm(ctx context.Context) {
	for {
		others := t.o.Peers()
		name, harm := t.findHarm(ctx)
		t.mu.Lock()
		if t.harm = harm; name != "" && t.server == nil {
			t.name = name
		}
		t.mu.Unlock()
		wait := harmEvery
		if harm != "" {
			wait = harmAgain
		}
		if !awaitOthers(ctx, wait, others, t.o.Peers) {
			return
		}
	}
}

// awaitOthers waits for some time, or until the other hosts of the cluster are not those that they were. It returns false if ctx ends.
func awaitOthers(ctx context.Context, wait time.Duration, were []block.Never, others func() []block.Never) bool {
	same := func(list []block.Never) bool { // in any order
		return len(list) == len(were) && !slices.ContainsFunc(list, func(n block.Never) bool { return !slices.Contains(were, n) })
	}
	for end := time.Now().Add(wait); time.Now().Before(end) && same(others()); {
		select {
		case <-ctx.Done():
			return false
		case <-time.After(harmSoon):
		}
	}
	return true
}

// findHarm returns the name that this host has as MX, and why answers would do harm, or "".
func (t *Responder) findHarm(ctx context.Context) (name, harm string) {
	places := newMXPlaces(t.o.Config, t.o.Own(), t.o.Peers())
	return places.judge(ctx, t.o.Resolver, t.o.Config.MXPorts, t.o.MXs.Named())
}

// AnswerPlan says for check what tell_blocked would do.
func AnswerPlan(ctx context.Context, cfg *config.Config) string {
	name, harm := "", ""
	if cfg.DryRun {
		harm = tellsNobodyDry
	} else if err := bpf.CanAnswer(); err != nil {
		harm = hint.OneLine(err)
	} else if r, err := resolve.New(resolve.Options{Servers: cfg.DNS.Resolvers}); err != nil {
		harm = hint.OneLine(err)
	} else {
		defer r.Close()
		never, _ := allowlist.RulesOf(cfg, cfg.Allow, nil)
		name, harm = newMXPlaces(cfg, allowlist.OwnAmong(never), allowlist.RulesOfPeers(cfg.Cluster)).judge(ctx, r, cfg.MXPorts, cfg.OwnDomains)
	}
	if harm != "" {
		return "blocked senders would hear nothing: " + harm
	}
	return "blocked senders hear from " + name + " why they are blocked, once an hour"
}

// judge returns the name that this host has as MX, and why answers would do harm, or "".
func (p *mxPlaces) judge(ctx context.Context, r allowlist.Asker, ports []uint16, named []string) (name, harm string) {
	if why := inContainer(ports); why != "" {
		return "", why
	}
	domains, _, err := allowlist.Domains(ctx, named)
	if err != nil {
		return "", fmt.Sprintf("Postfix does not tell its domains: %v", err)
	}
	return p.check(ctx, r, domains)
}

// inContainer says that the mail server is in a container, or "".
func inContainer(ports []uint16) string {
	if on, err := sessions.Listeners(ports); err == nil && len(on) == 0 {
		return "no mail server listens in the agent's network namespace: it is stopped, or in a container"
	}
	if list, err := sessions.Forwarded(ports); err == nil && len(list) > 0 {
		return "the connections to the mail server are passed on to a container"
	}
	return ""
}

// mxPlaces tells the MXs of our domains apart.
type mxPlaces struct {
	host    string         // name of this host
	here    []netip.Prefix // addresses of this host, also those that others see when it is behind NAT
	members []block.Never
}

func newMXPlaces(cfg *config.Config, own []netip.Addr, members []block.Never) *mxPlaces {
	p := &mxPlaces{here: slices.Clone(cfg.DNS.Own), members: members}
	if name, err := os.Hostname(); err == nil {
		p.host = strings.ToLower(name)
	}
	for _, a := range own {
		p.here = append(p.here, netip.PrefixFrom(a, a.BitLen()))
	}
	return p
}

// isHere reports whether an MX is this host, by its name or by all of its addresses.
func (p *mxPlaces) isHere(name string, addrs []netip.Addr) bool {
	return name == p.host || len(addrs) > 0 && !slices.ContainsFunc(addrs, func(a netip.Addr) bool {
		return !slices.ContainsFunc(p.here, func(of netip.Prefix) bool { return of.Contains(a) })
	})
}

// isMember reports whether an MX is another member of the cluster, by its name or by one of its addresses.
func (p *mxPlaces) isMember(name string, addrs []netip.Addr) bool {
	return slices.ContainsFunc(p.members, func(n block.Never) bool {
		member := strings.ToLower(strings.TrimPrefix(n.Rule, "cluster peer "))
		return member == name || strings.HasPrefix(name, member+".") || slices.ContainsFunc(addrs, n.Prefix.Contains)
	})
}

// check looks up all domains. It stops at the first one for which answers would do harm.
func (p *mxPlaces) check(ctx context.Context, r allowlist.Asker, domains []string) (name, harm string) {
	for _, d := range domains {
		hosts, err := mxHosts(ctx, r, d)
		if err != nil {
			return "", fmt.Sprintf("the MXs of %s cannot be looked up: %v", d, err)
		}
		var here, other []string
		for _, h := range hosts {
			addrs, err := addressesOf(ctx, r, h)
			switch {
			case err != nil:
				return "", fmt.Sprintf("%s, an MX of %s, cannot be looked up: %v", h, d, err)
			case p.isHere(h, addrs):
				here = append(here, h)
			case len(addrs) > 0 && !p.isMember(h, addrs):
				other = append(other, h)
			}
		}
		if len(here) == 0 {
			continue // nobody who writes to this domain comes here
		}
		if len(other) > 0 {
			return "", fmt.Sprintf("%s has another MX that is no host of the cluster: %s", d, other[0])
		}
		if harm := verified(ctx, r, d, here); harm != "" {
			return "", harm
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

// verified says that senders verify the certificate of the MXs of a domain, or "". The policy of MTA-STS is on a web server that the agent
// does not ask, so each policy counts as enforced.
func verified(ctx context.Context, r allowlist.Asker, domain string, hosts []string) string {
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

// mxHosts returns the names of a domain's MXs. A domain without MXs is its own (RFC 5321 5.1).
func mxHosts(ctx context.Context, r allowlist.Asker, domain string) (hosts []string, err error) {
	ans, err := r.Lookup(ctx, domain, dns.TypeMX)
	if err != nil {
		return nil, err
	}
	for _, rr := range ans.Records {
		if mx, ok := rr.(*dns.MX); ok && mx.Mx != "." && len(hosts) < allowlist.MaxHostsMX { // "." accepts no mail (RFC 7505)
			hosts = append(hosts, strings.ToLower(strings.TrimSuffix(mx.Mx, ".")))
		}
	}
	if len(ans.Records) == 0 && !ans.NXDomain {
		hosts = []string{domain}
	}
	return hosts, nil
}

func addressesOf(ctx context.Context, r allowlist.Asker, host string) (list []netip.Addr, err error) {
	for _, t := range []uint16{dns.TypeA, dns.TypeAAAA} {
		ans, err := r.Lookup(ctx, host, t)
		if err != nil {
			return nil, err
		}
		for _, rr := range ans.Records {
			if a, ok := resolve.Addr(rr); ok {
				list = append(list, a)
			}
		}
	}
	return list, nil
}
