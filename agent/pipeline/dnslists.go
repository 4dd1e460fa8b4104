package pipeline

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/allowlist"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/store"
)

// backlogWarnThreshold is the number of sources waiting for DNSBL queries above which the status shows a warning.
const backlogWarnThreshold = 5000

// DNSLists connects the DNSBL query engine (package dnslist) to the agent. The engine queries the configured DNSBLs and
// DNSWLs for each client in the log, and looks up its PTR names. DNSLists submits the listings to the decision engine,
// passes the names to the allowlist, and reports the state of the lists and resolvers in the status.
type DNSLists struct {
	opts      DNSListsOptions
	hasLists  atomic.Bool        // a list adds points; if false, only PTR names are looked up
	engine    *dnslist.Engine    // nil if neither lists nor PTR names are needed
	collector *dnslist.Collector // used only while log lines are processed

	withoutKey atomic.Pointer[[]uint16] // numbers of the lists whose key cannot be loaded
}

// DNSListsOptions holds the dependencies of DNSLists.
type DNSListsOptions struct {
	Lists          []dnsbl.List
	IncludePrivate bool // whether private addresses are looked up

	State     *store.Writer
	Log       *slog.Logger
	Warnings  *health.Warnings
	Panics    *health.Panics
	Resolver  *resolve.Resolver // used to report the resolver's status
	Querier   dnslist.Resolver  // used to send the queries
	Allowlist *allowlist.DNSEntries
	Table     *block.Table
	History   *history.History
}

// NewDNSLists returns a DNSLists. It creates the query engine only if lists are configured or an allowlist entry needs
// PTR names.
func NewDNSLists(o DNSListsOptions) *DNSLists {
	l := &DNSLists{opts: o}
	saved := o.State.TakePersistedValue(store.QueryCountsKey)
	if len(o.Lists) == 0 && !o.Allowlist.NeedsReverseDNS() {
		return l
	}

	l.hasLists.Store(len(dnsbl.Scoring(o.Lists)) > 0)
	l.engine = dnslist.NewEngine(dnslist.Options{
		Lists:           l.loadAccessKeys(o.Lists),
		Saved:           saved,
		Resolver:        o.Querier,
		QueryPrivate:    o.IncludePrivate,
		Log:             o.Log,
		HasAcceptedMail: func(a netip.Addr) bool { return o.History.Activity(a, time.Now()).HasAcceptedMail() },
		Skip: func(a netip.Addr) bool {
			isNeeded := l.HasLists() || o.Allowlist.NeedsReverseDNS()
			return !isNeeded || allowlist.IsNeverBlocked(o.Table, netip.PrefixFrom(a, a.BitLen()))
		},
	})
	l.collector = l.engine.NewCollector()
	o.State.Register(store.QueryCountsKey, l.engine.Save)
	return l
}

// Engine returns the query engine, or nil if there is none.
func (l *DNSLists) Engine() *dnslist.Engine { return l.engine }

// loadAccessKeys loads the access key of each list, and returns the lists that can be queried.
func (l *DNSLists) loadAccessKeys(all []dnsbl.List) []dnsbl.List {
	lists := make([]dnsbl.List, 0, len(all))
	var withoutKey []uint16
	for _, list := range all {
		if err := list.LoadKey(); err != nil {
			// A missing key for one list must not disable the other lists or the agent.
			l.opts.Warnings.Warn("list "+list.Name,
				"DNSBL "+list.Name+" is not queried because its key cannot be loaded", err)
			withoutKey = append(withoutKey, dnsbl.ListNumber(list.Zone))
			continue
		}
		l.opts.Warnings.Clear("list " + list.Name)
		lists = append(lists, list)
	}
	l.withoutKey.Store(&withoutKey)
	return lists
}

// Reload applies the lists of a reloaded config and rereads their access keys. It returns false if there are lists but
// the agent started without a query engine.
func (l *DNSLists) Reload(lists []dnsbl.List) bool {
	if l.engine == nil {
		return len(lists) == 0
	}
	l.engine.SetLists(l.loadAccessKeys(lists))
	l.hasLists.Store(len(dnsbl.Scoring(lists)) > 0)
	return true
}

// HasLists reports whether any DNSBL or DNSWL adds points. Otherwise, only PTR names are looked up.
func (l *DNSLists) HasLists() bool { return l.hasLists.Load() }

// Run performs the DNS queries and submits their results until ctx is done.
func (l *DNSLists) Run(ctx context.Context, submit func(engine.Input)) error {
	if l.engine == nil {
		<-ctx.Done()
		return nil
	}
	return l.engine.Run(ctx, func(f dnslist.Finding) {
		defer l.opts.Panics.Recover("DNS answer", nil)
		l.learnNames(&f)
		if l.HasLists() { // PTR names that were looked up only for the allowlist add no points
			submit(engine.DNSResult{Finding: &f})
		}
	})
}

// learnNames passes the PTR names from a lookup to the DNS-based allowlist.
func (l *DNSLists) learnNames(f *dnslist.Finding) {
	names := resolve.Names{State: f.RDNS, Verified: f.Names}
	rule, isNew := l.opts.Allowlist.ObserveNames(f.Source, &names)
	if isNew {
		l.opts.Log.Debug("client matches an allowlisted domain", "client", f.Source, "rule", rule)
	}
}

// recentFinding returns the most recent query results for a source.
func (l *DNSLists) recentFinding(a netip.Addr) (f dnslist.Finding, ok bool) {
	if l.engine == nil {
		return f, false
	}
	return l.engine.CachedFinding(a)
}

// CachedListing implements engine.Listings.
func (l *DNSLists) CachedListing(a netip.Addr) (dnslist.Finding, bool) {
	f, ok := l.recentFinding(a)
	return f, ok && l.HasLists()
}

// UnreachableWarnDelay is how long all DNS servers must be unreachable before the status shows a warning. At boot they
// may start later than the agent.
const UnreachableWarnDelay = 5 * time.Minute

// Status adds the state of the resolvers, DNSBLs and DNSWLs to the agent's status, with a warning for each list whose
// queries are suspended.
func (l *DNSLists) Status(s *control.Status, warnings map[string]string) {
	if l.engine == nil {
		return
	}

	resolver := l.opts.Resolver.Status()
	queries := l.engine.Status()
	s.DNS = &control.DNS{
		Asked:   queries.Queued,
		Dropped: queries.Dropped,
		Waiting: queries.Waiting,
		Queries: resolver.Queries,
		Lists:   []control.DNSList{},
	}
	for _, server := range resolver.Servers {
		s.DNS.Resolvers = append(s.DNS.Resolvers, control.DNSServer{
			Server:   server.Server.String(),
			Down:     server.Down,
			Why:      server.FailureReason,
			Failures: server.Failures,
			Millis:   server.LatencyMillis,
		})
	}

	if len(resolver.Servers) > 0 && l.opts.Resolver.UnreachableFor() >= UnreachableWarnDelay {
		first := resolver.Servers[0]
		warnings["resolvers"] = fmt.Sprintf("no DNS resolver is responding (%s: %s); DNSBLs are not queried, "+
			"and DNS-based allowlist entries are not refreshed", first.Server, first.FailureReason)
	}
	if queries.Waiting > backlogWarnThreshold {
		warnings["dns queue"] = fmt.Sprintf("DNSBL lookups are falling behind: %d clients are queued, "+
			"and the newest are looked up first; use a local resolver (dns.resolvers)", queries.Waiting)
	}
	if resolver.Problem != "" {
		warnings["resolv.conf"] = "cannot read the list of resolvers from resolv.conf: " + resolver.Problem
	}

	for _, zone := range queries.Zones {
		list := listStatus(&zone)
		// A list is suspended for each address family. If both have the same reason, one warning is enough.
		for i, family := range []dnslist.FamilyStatus{zone.IPv4, zone.IPv6} {
			repeatsIPv4 := i == 1 && family.Reason == zone.IPv4.Reason // index 1 is IPv6
			if family.State != dnslist.Suspended || repeatsIPv4 {
				continue
			}
			list.Reason = family.Reason
			list.Hint = family.Hint
			warnings[fmt.Sprintf("list %s %d", zone.Zone, i)] = suspensionWarning(zone.Zone, &family)
		}
		s.DNS.Lists = append(s.DNS.Lists, list)
	}
}

func suspensionWarning(zone string, f *dnslist.FamilyStatus) string {
	return fmt.Sprintf("DNSBL %s has been suspended since %s: %s%s; the next health check is at %s",
		zone, control.LocalTime(f.Since), f.Reason, control.Parenthesize(f.Hint), control.LocalTime(f.NextHealthCheck))
}

func listStatus(z *dnslist.ZoneStatus) control.DNSList {
	return control.DNSList{
		Zone:     z.Zone,
		IPv4:     string(z.IPv4.State),
		IPv6:     string(z.IPv6.State),
		Asked:    z.Queried,
		Listed:   z.Listed,
		Welcomed: z.Allowlisted,
		Errors:   z.Errors,
		Skipped:  z.Skipped,
		Left:     z.BudgetLeft,
		Millis:   z.LatencyMillis,

		ConfirmOnly: z.ConfirmOnly,
	}
}

// Describe returns the DNSBL and PTR results for a source as text for the `why` command, as in
// "bl.example (spam source) +60 (total score +60); no PTR record". It returns "" if there is no recent result.
func (l *DNSLists) Describe(a netip.Addr) string {
	f, ok := l.recentFinding(a)
	if !ok {
		return ""
	}

	text := describePTR(f.RDNS)
	if listings := f.Describe(); listings != "" {
		text = fmt.Sprintf("%s (total score %+g); %s", listings, f.TotalPoints, text)
	}
	return text
}

// describePTR describes the result of a client's FCrDNS check.
func describePTR(s resolve.State) string {
	switch s {
	case resolve.StateVerified:
		return "reverse DNS verified"
	case resolve.StateNone:
		return "no PTR record"
	case resolve.StateMismatch:
		return "reverse DNS not verified"
	case resolve.StateTemporary:
		return "PTR lookup failed temporarily"
	}
	return "PTR record not checked"
}
