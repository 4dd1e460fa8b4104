package allowlist

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/dnsallow"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/agent/internal/lib/wake"
	"github.com/mxshield/mxshield/agent/internal/logs/mtaconf"
	"github.com/mxshield/mxshield/agent/internal/store"
)

// This file finds the other MXs of our own domains, such as backup MXs and filters in front of us. They pass on what others
// send to them. If one of them were blocked, everybody's mail that comes through it would be lost. The domains are those of
// Postfix and of the config, and the DNS names their MXs. If the MXs of a domain cannot be looked up, the known ones stay.

const (
	ownMXEvery  = time.Hour
	ownMXAgain  = 5 * time.Minute // if some could not be looked up
	ownMXAtOnce = 4               // lookups at a time
	maxOwnMX    = 1000            // addresses
	MaxHostsMX  = 10              // hosts of a domain
	maxAddrsMX  = 16              // addresses of a domain
	ownMXKey    = "own_mx"
	ruleOwnMX   = "MX of "
)

// OwnMXs keeps the addresses of our other MXs up to date.
type OwnMXs struct {
	resolver Asker
	keeper   *store.Writer
	changed  func() // called when there are new rules
	log      *slog.Logger

	now wake.Bell // signals that the config names other domains

	mu      sync.Mutex              // guards the fields below
	named   []string                // domains of the config
	domains []string                // all domains, as of the last refresh
	known   map[string][]netip.Addr // addresses by domain; the map is replaced, never changed
	hosts   []string                // names of the MXs, as of the last refresh
}

// NewOwnMXs begins with the addresses in the state file.
func NewOwnMXs(named []string, r Asker, k *store.Writer, changed func(), log *slog.Logger) *OwnMXs {
	o := &OwnMXs{named: named, resolver: r, keeper: k, changed: changed, log: log, now: wake.New(), known: map[string][]netip.Addr{}}
	if b := k.Saved(ownMXKey); len(b) > 0 {
		if err := json.Unmarshal(b, &o.known); err != nil {
			log.Warn("the MXs of our own domains cannot be read from the state file; they are asked for anew", "error", err)
		}
	}
	for domain, list := range o.known {
		o.known[domain] = plausible(list)
	}
	return o
}

// plausible returns the addresses that a host on the internet can have, at most maxAddrsMX.
func plausible(list []netip.Addr) (out []netip.Addr) {
	for _, a := range list {
		if a = a.Unmap().WithZone(""); a.IsValid() && a.IsGlobalUnicast() && !slices.Contains(out, a) && len(out) < maxAddrsMX {
			out = append(out, a)
		}
	}
	slices.SortFunc(out, netip.Addr.Compare)
	return out
}

// Run looks the addresses up regularly until ctx ends.
func (o *OwnMXs) Run(ctx context.Context) {
	for {
		wait := ownMXEvery
		if !o.Refresh(ctx) {
			wait = ownMXAgain
		}
		select {
		case <-ctx.Done():
			return
		case <-o.now:
		case <-time.After(wait):
		}
	}
}

// Configure applies the domains of a new config.
func (o *OwnMXs) Configure(named []string) {
	o.mu.Lock()
	o.named = named
	o.mu.Unlock()
	o.now.Ring()
}

// Named returns the domains that the config names.
func (o *OwnMXs) Named() []string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.named
}

// Domains returns the domains that are ours, as of the last refresh.
func (o *OwnMXs) Domains() []string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.domains
}

// Domains returns the domains whose MXs are ours.
func Domains(ctx context.Context, named []string) (domains, notes []string, err error) {
	domains, notes, err = mtaconf.MailDomains(ctx, mtaconf.DiscoverOptions{})
	if errors.Is(err, exec.ErrNotFound) {
		err = nil
	}
	for _, n := range named {
		if !slices.Contains(domains, n) {
			domains = append(domains, n)
		}
	}
	return domains, notes, err
}

// Refresh looks up the MXs of all domains. It reports whether all lookups succeeded.
func (o *OwnMXs) Refresh(ctx context.Context) (whole bool) {
	o.mu.Lock()
	named, was := o.named, o.known
	o.mu.Unlock()
	domains, notes, err := Domains(ctx, named)
	if err != nil {
		o.log.Info("Postfix did not tell its domains; what was known of their MXs stays", "error", err)
	}
	for _, n := range notes {
		o.log.Debug("domains of our own", "note", n)
	}
	o.mu.Lock()
	o.domains = domains
	o.mu.Unlock()
	now, hosts, whole := LookUpMXs(ctx, o.resolver, domains, was)
	if len(hosts) > 0 {
		o.mu.Lock()
		o.hosts = hosts
		o.mu.Unlock()
	}
	if err != nil {
		whole = false
		for name, list := range was {
			if _, asked := now[name]; !asked {
				now[name] = list
			}
		}
	}
	if ctx.Err() != nil || maps.EqualFunc(was, now, slices.Equal) {
		return whole
	}
	b, err := json.Marshal(now)
	o.mu.Lock()
	o.known = now
	o.mu.Unlock()
	if err == nil {
		o.keeper.Put(ownMXKey, b)
	}
	o.log.Info("MXs of our own domains are never blocked automatically", "domains", len(domains), "with_mx", len(now))
	o.changed()
	return whole
}

// LookUpMXs looks up the addresses and names of the MXs of all domains. If a lookup fails, it keeps the addresses in was and returns whole as false.
func LookUpMXs(ctx context.Context, r Asker, domains []string, was map[string][]netip.Addr) (now map[string][]netip.Addr, hosts []string, whole bool) {
	now, whole = map[string][]netip.Addr{}, true
	var mu sync.Mutex
	var all task.Group
	slots := make(chan struct{}, ownMXAtOnce)
	for _, name := range domains {
		slots <- struct{}{}
		all.Go(func() {
			defer func() { <-slots }()
			list, names, err := mxOf(ctx, r, name)
			mu.Lock()
			defer mu.Unlock()
			hosts = append(hosts, names...)
			if err != nil {
				whole = false
				list = append(list, was[name]...)
			}
			if list = plausible(list); len(list) > 0 {
				now[name] = list
			}
		})
	}
	all.Wait()
	return now, hosts, whole
}

// Asker is the part of the resolver that is used here.
type Asker = dnsallow.Resolver

// mxOf looks up the addresses of a domain's MXs. A domain without MXs is its own (RFC 5321 5.1). If it returns an error, the
// list may be incomplete.
func mxOf(ctx context.Context, r Asker, domain string) (list []netip.Addr, hosts []string, err error) {
	ans, err := r.Lookup(ctx, domain, dns.TypeMX)
	if err != nil {
		return nil, nil, err
	}
	for _, rr := range ans.Records {
		if mx, ok := rr.(*dns.MX); ok && len(hosts) < MaxHostsMX {
			hosts = append(hosts, strings.ToLower(strings.TrimSuffix(mx.Mx, ".")))
		}
	}
	if len(hosts) == 0 && !ans.NXDomain {
		hosts = []string{domain}
	}
	var failed error
	for _, h := range hosts {
		if h == "" {
			continue // the domain accepts no mail (RFC 7505)
		}
		list = append(list, dnsallow.Addresses(ctx, r, h, func(err error) { failed = cmp.Or(failed, err) })...)
	}
	return list, hosts, failed
}

// Rules returns the never-block rules for these addresses. Like those of allows by name, they prevent automatic blocks only.
func (o *OwnMXs) Rules() []block.Never {
	o.mu.Lock()
	defer o.mu.Unlock()
	rules, _ := RulesOfMXs(o.known)
	return rules
}

// ownMXsAmong returns the addresses of our other MXs among the rules.
func ownMXsAmong(list []block.Never) (addrs []netip.Addr) {
	for _, n := range list {
		if isOwnMX(n) {
			addrs = append(addrs, n.Prefix.Addr())
		}
	}
	return addrs
}

func RulesOfMXs(known map[string][]netip.Addr) (rules []block.Never, addrs []netip.Addr) {
	domains := map[netip.Addr][]string{}
	for _, name := range slices.Sorted(maps.Keys(known)) {
		for _, a := range known[name] {
			if len(domains) < maxOwnMX || domains[a] != nil {
				domains[a] = append(domains[a], name)
			}
		}
	}
	addrs = slices.SortedFunc(maps.Keys(domains), netip.Addr.Compare)
	for _, a := range addrs {
		rule := ruleOwnMX + domains[a][0]
		if n := len(domains[a]) - 1; n > 0 {
			rule += fmt.Sprintf(" and %d more", n)
		}
		rules = append(rules, block.Never{Prefix: netip.PrefixFrom(a, a.BitLen()), Rule: rule, Sender: true})
	}
	return rules, addrs
}

// isOwnMX reports whether a rule is about one of our other MXs.
func isOwnMX(n block.Never) bool { return n.Sender && strings.HasPrefix(n.Rule, ruleOwnMX) }

// Ours returns the domains that we take mail for, and the addresses of their MXs.
func (o *OwnMXs) Ours() (domains []string, addrs []netip.Addr) {
	if o == nil {
		return nil, nil
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	domains = slices.Concat(o.named, o.domains)
	for name, list := range o.known {
		domains, addrs = append(domains, name), append(addrs, list...)
	}
	slices.Sort(domains)
	return slices.Compact(domains), addrs
}

// Hosts returns the names of the MXs of our domains.
func (o *OwnMXs) Hosts() []string {
	if o == nil {
		return nil
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.hosts
}
