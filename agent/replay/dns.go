package replay

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/allowlist"
	"github.com/mxshield/mxshield/agent/detect/dnsallow"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file makes the DNS lookups that can exempt a client from a block. A verdict is the scorer's finding that a
// client should be blocked. There are three groups of lookups:
//
//   - The allowlist's DNS-based entries, the MX hosts of the local domains and the NAT64 prefixes do not depend on the
//     logs. They are resolved once, at the first verdict.
//   - The PTR name of a blocked client may match an allowlist entry. Waiting for each name would take minutes, so all
//     are looked up concurrently after the last line, and blocks are withdrawn as needed. The agent treats a late
//     answer in the same way.
//   - Before a network is blocked, the PTR name of its client is looked up at once, because that block affects later
//     verdicts. So is the name of a client that exceeds its allowance.

const (
	dnsTimeout = 10 * time.Second // time limit for each of the three groups of lookups
	// maxConcurrentLookups limits how many sources are looked up in the DNS at a time. It is half the number of
	// concurrent queries that the resolver allows.
	maxConcurrentLookups = 64
)

// These labels are attached to a block if the corresponding DNS lookup was skipped or failed. They appear in JSON, so
// they must not change.
const (
	missingPTRLookup = "reverse name"
	missingSPFLookup = "networks of allowed senders"
	missingMXLookup  = "MXs of our own domains"
)

// lookupDisplayNames holds the name under which the table shows each missing lookup.
var lookupDisplayNames = map[string]string{missingPTRLookup: "PTR", missingSPFLookup: "SPF", missingMXLookup: "MX"}

// A lazyAllowlist makes the first verdict wait until its entries are resolved, so that a replay without verdicts sends
// no queries.
type lazyAllowlist struct {
	*dnsallow.Set
	isResolved bool
	misses     int            // unknown recipients until then
	domains    []string       // the local domains, from then on
	nat64      []netip.Prefix // the provider's NAT64 prefixes, from then on
}

// NeedsReverseDNS makes the engine query the driver before a block. Until the entries are resolved it returns true,
// so that the first verdict reaches replay.step, which resolves them.
func (a *lazyAllowlist) NeedsReverseDNS() bool { return !a.isResolved || a.Set.NeedsReverseDNS() }

// resolveAllowlist resolves the DNS-based allowlist entries, and returns the addresses of the local domains' MX hosts.
// It tells the engine the direct domains, and records the lookups that were skipped or have failed in r.missingLookups.
//
// Replay knows only the peers in cluster.peers, so it may find fewer direct domains than the running agent. With
// --no-dns, it finds none.
func (r *replay) resolveAllowlist() (mxs map[string][]netip.Addr) {
	ctx, cancel := context.WithTimeout(context.Background(), dnsTimeout)
	defer cancel()
	r.allowlist.isResolved = true

	// If Postfix cannot be queried for its local domains, only the other domains are used.
	domains, _, _ := allowlist.LocalDomains(ctx, r.opts.mailServer, r.cfg.OwnDomains)
	r.allowlist.domains = domains
	var hasRanges, hasMXs bool
	var answers allowlist.MXAnswers
	if dns := r.opts.resolver; dns != nil {
		go cancelIfUnreachable(ctx, dns, cancel)
		self := allowlist.ThisHost(r.cfg.Cluster)
		var wg sync.WaitGroup
		wg.Go(func() { mxs, answers, hasMXs = allowlist.LookUpMXs(ctx, dns, domains, nil) })
		wg.Go(func() { r.allowlist.nat64, _ = allowlist.LookUpNAT64(ctx, dns, self) })
		hasRanges = r.allowlist.RefreshAll(ctx)
		wg.Wait()

		direct, _ := answers.Direct(self, allowlist.ResolvePeers(ctx, dns, r.cfg.Cluster))
		r.step(engine.DirectDomains(direct))
	}

	if !hasRanges && r.allowlist.HasRangeRules() {
		r.missingLookups = append(r.missingLookups, missingSPFLookup)
	}
	if !hasMXs && len(domains) > 0 {
		r.missingLookups = append(r.missingLookups, missingMXLookup)
	}
	return mxs
}

// cancelIfUnreachable cancels the lookups if all have failed and no DNS server has ever responded. This avoids a
// ten-second wait on a host without DNS.
func cancelIfUnreachable(ctx context.Context, dns *resolve.Resolver, cancel func()) {
	hasResponded := func(s resolve.ServerStatus) bool { return s.LatencyMillis > 0 }
	for task.Sleep(ctx, 20*time.Millisecond) {
		if dns.Unreachable() && !slices.ContainsFunc(dns.Status().Servers, hasResponded) {
			cancel()
		}
	}
}

// lookUpName passes the PTR names of a client to the allowlist, and returns the result of the lookup.
func (r *replay) lookUpName(ctx context.Context, client netip.Addr) resolve.State {
	names := r.opts.resolver.FCrDNS(ctx, client)
	r.allowlist.ObserveNames(client, &names)
	return names.State
}

// lookUpNameNow is like lookUpName, for a verdict that waits for the result. It does nothing once these waits add up to
// dnsTimeout. With --no-dns, a client has no other name than the log shows.
func (r *replay) lookUpNameNow(client netip.Addr) resolve.State {
	if r.opts.resolver == nil {
		return resolve.StateNone
	}
	if r.opts.resolver.Unreachable() || r.waitedForNames >= dnsTimeout {
		return resolve.StateTemporary
	}

	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	start := time.Now()
	state := r.lookUpName(ctx, client)
	r.waitedForNames += time.Since(start)
	return state
}

// lookUpBlocked looks up the names of the blocked clients, and returns those whose lookup was conclusive. Clients with
// accepted mail or logins come first, because they matter most if time runs out.
func (r *replay) lookUpBlocked(ctx context.Context) map[netip.Addr]bool {
	ctx, cancel := context.WithTimeout(ctx, dnsTimeout)
	defer cancel()
	go cancelIfUnreachable(ctx, r.opts.resolver, cancel)

	usage := map[netip.Addr]int32{}
	for _, b := range r.blocks {
		if !b.isNetwork {
			usage[b.source] = b.Accepted + b.Logins
		}
	}
	byUsage := func(a, b netip.Addr) int { return cmp.Or(cmp.Compare(usage[b], usage[a]), a.Compare(b)) }

	resolved := map[netip.Addr]bool{}
	var mu sync.Mutex // guards resolved
	var wg sync.WaitGroup
	defer wg.Wait() // the map is complete when the function has returned

	slots := make(chan struct{}, maxConcurrentLookups)
	for _, client := range slices.SortedFunc(maps.Keys(usage), byUsage) {
		select {
		case slots <- struct{}{}:
		case <-ctx.Done():
			return resolved
		}
		wg.Go(func() {
			isConclusive := r.lookUpName(ctx, client) != resolve.StateTemporary
			<-slots

			mu.Lock()
			defer mu.Unlock()
			resolved[client] = isConclusive
		})
	}
	return resolved
}

// applyLateNames removes the blocks of clients whose names turn out to be allowlisted, and marks the others with the
// lookups that are missing.
func (r *replay) applyLateNames(ctx context.Context) {
	r.applyLearnedDomains(ctx)

	needsNames := r.allowlist.NeedsReverseDNS()
	var resolved map[netip.Addr]bool
	if needsNames && r.opts.resolver != nil {
		resolved = r.lookUpBlocked(ctx)
	}

	var kept []*simulatedBlock
	for _, b := range r.blocks {
		b.MissingLookups = r.missingLookups
		if b.isNetwork || !needsNames {
			kept = append(kept, b)
			continue
		}

		if !resolved[b.source] {
			b.MissingLookups = append([]string{missingPTRLookup}, r.missingLookups...)
		}
		rule, isExempt := r.allowlist.Covers(b.source)
		if !isExempt {
			kept = append(kept, b)
			continue
		}

		r.exemptLate(b, engine.GateNames.Name, rule)
	}
	r.blocks = kept
}

// exemptLate records the exemption that replaces a block.
func (r *replay) exemptLate(b *simulatedBlock, gate, rule string) {
	if r.exemptSources[b.Prefix] == nil {
		r.exemptSources[b.Prefix] = &exemptSource{
			Source:     b.Prefix,
			Gate:       gate,
			Rule:       rule,
			Cause:      b.Cause,
			ExemptedAt: b.BlockedAt,
			Evidence:   b.Evidence,
		}
	}
}

// resolveBeforeAllowance makes the lookups before any client can exceed its allowance, because each miss records
// whether its domain is direct.
func (r *replay) resolveBeforeAllowance(in engine.Input) {
	event, ok := in.(engine.Event)
	if !ok || event.Kind != maillog.UnknownRecipient || r.allowlist.isResolved || r.opts.resolver == nil {
		return
	}

	r.allowlist.misses += event.Count
	if r.allowlist.misses >= allowance.Small {
		r.installExemptions(r.resolveAllowlist())
	}
}
