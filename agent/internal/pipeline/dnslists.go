package pipeline

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/detect/policy"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/store"
)

// The points for the reverse name of a source. They are few, because honest hosts may have none.
const (
	pointsNoName    = 5 // no PTR record
	pointsOtherName = 3 // the names do not lead back to the address
)

// manyWaiting is how many sources may wait for DNS lists before status warns.
const manyWaiting = 5000

// DNSLists queries the configured DNSBLs and DNSWLs, and looks up the reverse names of sources.
type DNSLists struct {
	o      DNSListsOptions
	some   atomic.Bool        // lists are configured; without them only names are looked up
	engine *dnslist.Engine    // nil if neither lists nor names are needed
	seen   *dnslist.Collector // guarded by the pipeline's lock
}

// DNSListsOptions holds the dependencies of DNSLists.
type DNSListsOptions struct {
	Config   *config.Config
	State    *store.Writer
	Log      *slog.Logger
	Warnings *health.Warnings
	Resolver *resolve.Resolver // for the status
	Querier  dnslist.Resolver  // for the queries
	Names    bool              // an allow rule needs the reverse names of sources

	Found func(dnslist.Finding) // receives the results
	Known func(netip.Addr) bool // reports whether mail from a source was accepted
	Skip  func(netip.Addr) bool // reports whether a source can never be blocked
}

// NewDNSLists creates the query engine only if the config has lists or an allow rule needs reverse names.
func NewDNSLists(o DNSListsOptions) *DNSLists {
	l := &DNSLists{o: o}
	cfg, saved := o.Config, o.State.Saved(budgetsKey)
	if len(cfg.DNS.Lists) == 0 && !o.Names {
		return l
	}
	l.some.Store(len(cfg.DNS.Lists) > 0)
	l.engine = dnslist.NewEngine(dnslist.Options{
		Lists: l.withKeys(cfg.DNS.Lists), Saved: saved, Resolver: o.Querier, Private: cfg.Block.Private, Log: o.Log,
		Found: o.Found, Known: o.Known, Skip: o.Skip,
	})
	l.seen = l.engine.NewCollector()
	o.State.Register(budgetsKey, l.engine.Save)
	return l
}

// Engine returns the query engine, or nil if there is none.
func (l *DNSLists) Engine() *dnslist.Engine { return l.engine }

// withKeys loads the keys of lists and returns those that can be asked.
func (l *DNSLists) withKeys(all []dnslist.List) []dnslist.List {
	lists := make([]dnslist.List, 0, len(all))
	for _, x := range all {
		if err := x.LoadKey(); err != nil {
			// If the key of one list is missing, the other lists and the shield must work all the same.
			l.o.Warnings.Warn("list "+x.Name, "the DNS list "+x.Name+" is not asked", err)
			continue
		}
		l.o.Warnings.Clear("list " + x.Name)
		lists = append(lists, x)
	}
	return lists
}

// Reload applies the lists of a new config, and changed keys. It returns false if the agent started without lists and so has
// no engine for them.
func (l *DNSLists) Reload(lists []dnslist.List) bool {
	if l.engine == nil {
		return len(lists) == 0
	}
	l.engine.SetLists(l.withKeys(lists))
	l.some.Store(len(lists) > 0)
	return true
}

// budgetsKey is where the state file has the number of queries of the day.
const budgetsKey = "dns_budgets"

// Listed reports whether any lists are configured. Without lists only reverse names are looked up.
func (l *DNSLists) Listed() bool { return l.some.Load() }

// Run asks until ctx ends.
func (l *DNSLists) Run(ctx context.Context) error {
	if l.engine == nil {
		<-ctx.Done()
		return nil
	}
	return l.engine.Run(ctx)
}

// recent returns the latest answers about a source.
func (l *DNSLists) recent(a netip.Addr) (f dnslist.Finding, ok bool) {
	if l.engine == nil {
		return f, false
	}
	return l.engine.Recent(a)
}

// gate is the gate of the lists. It adds their answers to the verdict. If they recommend the source, more points are needed to
// block it.
func (l *DNSLists) gate(c *policy.Case) (a policy.Answer) {
	f, ok := l.recent(c.Source)
	if !ok || !l.Listed() {
		return a
	}
	v := c.Verdict
	v.Evidence.ListNumbers = f.Numbers()
	if v.Evidence.Lists == "" {
		v.Evidence.Lists = f.Words()
	}
	t := l.o.Config.Block.Threshold
	if f.Sum >= 0 || v.Prefix != v.Source || v.Cause == block.Trap || v.Evidence.Score >= t+min(-f.Sum, t) { // a welcome never more than doubles the threshold
		return a
	}
	a.Spared = "welcome lists speak for it: " + f.Words()
	return a
}

// DeafLong is how long no DNS server may answer before status warns. At boot they come later than the agent.
const DeafLong = 5 * time.Minute

// Status adds the DNS part to the status, with a warning for each suspended list.
func (l *DNSLists) Status(s *control.Status, warnings map[string]string) {
	if l.engine == nil {
		return
	}
	r, e := l.o.Resolver.Status(), l.engine.Status()
	st := &control.DNS{Asked: e.Asked, Dropped: e.Dropped, Waiting: e.Waiting, Queries: r.Queries, Lists: []control.DNSList{}}
	for _, v := range r.Servers {
		st.Resolvers = append(st.Resolvers, control.DNSServer{Server: v.Server.String(), Down: v.Down, Why: v.Why, Failures: v.Failures, Millis: v.Millis})
	}
	if len(r.Servers) > 0 && l.o.Resolver.DeafFor() >= DeafLong {
		warnings["resolvers"] = fmt.Sprintf("no DNS server answers (%s: %s): DNS lists are not asked, and allows by name keep what they have", r.Servers[0].Server, r.Servers[0].Why)
	}
	if e.Waiting > manyWaiting {
		warnings["dns queue"] = fmt.Sprintf("DNS lists answer more slowly than sources come: %d wait, the newest are asked about first. A resolver on this host helps (dns.resolvers)", e.Waiting)
	}
	if r.Problem != "" {
		warnings["resolv.conf"] = "resolv.conf: " + r.Problem
	}
	for _, z := range e.Zones {
		x := listStatus(&z)
		for i, f := range []dnslist.FamilyStatus{z.IPv4, z.IPv6} {
			if f.State != dnslist.Suspended || i == 1 && f.Reason == z.IPv4.Reason {
				continue
			}
			x.Reason, x.Hint = f.Reason, f.Hint
			warnings[fmt.Sprintf("list %s %d", z.Zone, i)] = fmt.Sprintf("the DNS list %s is suspended since %s: %s%s; it is tested again at %s", z.Zone, control.LocalTime(f.Since), f.Reason, control.InBrackets(f.Hint), control.LocalTime(f.Next))
		}
		st.Lists = append(st.Lists, x)
	}
	s.DNS = st
}

func listStatus(z *dnslist.ZoneStatus) control.DNSList {
	return control.DNSList{
		Zone: z.Zone, IPv4: string(z.IPv4.State), IPv6: string(z.IPv6.State), Asked: z.Asked, Listed: z.Listed, Welcomed: z.Welcomed,
		Errors: z.Errors, Skipped: z.Skipped, Left: z.Left, Millis: z.Millis,
	}
}

// Why returns what the lists say about a source, for why.
func (l *DNSLists) Why(a netip.Addr) string {
	f, ok := l.recent(a)
	if !ok {
		return ""
	}
	s := "reverse name " + f.RDNS.String()
	if w := f.Words(); w != "" {
		s = fmt.Sprintf("%s (%+g points together); ", w, f.Sum) + s
	}
	return s
}
