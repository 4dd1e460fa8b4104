package api

import (
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/known"
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/agent/internal/lib/geoip"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/agent/internal/ops/feeds"
	"github.com/mxshield/mxshield/bpf"
)

// NetworkOptions holds the dependencies of Networks.
type NetworkOptions struct {
	Config   *config.Config
	Table    *block.Table
	Shield   *bpf.Shield // nil in a dry run
	Resolver *resolve.Resolver
	Known    *known.Sources
	Feeds    *feeds.Store
	GeoIP    *geoip.DB
}

// Networks groups blocks by network, AS and country. It implements control.NetworkAgent.
type Networks struct{ o NetworkOptions }

// NewNetworks returns a handler that uses the components in o.
func NewNetworks(o NetworkOptions) *Networks { return &Networks{o} }

// databasesEvery is how often the databases are compared with the files.
const databasesEvery = time.Minute

func (n *Networks) Run(ctx context.Context) {
	n.o.GeoIP.Refresh() // this may take seconds, so the start does not wait for it
	task.Every(ctx, databasesEvery, func(time.Time) { n.o.GeoIP.Refresh() })
}

// ReportStatus warns about databases that cannot be read.
func (n *Networks) ReportStatus(_ *control.Status, warnings map[string]string) {
	for path, trouble := range n.o.GeoIP.Troubles(time.Now()) {
		warnings["geoip "+path] = "geoip: " + trouble
	}
}

// noDatabase is the answer to a question that takes a database.
func (n *Networks) noDatabase(knows string) error {
	e := &control.Error{
		Status: http.StatusConflict, Text: "no database here knows " + knows,
		Hint: "name one in the config, such as geoip: [/var/lib/GeoIP/GeoLite2-ASN.mmdb], and restart the agent",
	}
	if !n.o.GeoIP.Empty() {
		e.Hint = "the config names others, or the agent has just begun to read them; `mxshieldctl status` says whether one is broken"
	}
	return e
}

// owner says to whom the network of an address belongs; nil if nothing is known.
func (n *Networks) owner(a netip.Addr) *control.Owner {
	if o := control.Owner(n.o.GeoIP.Of(a)); o != (control.Owner{}) {
		return &o
	}
	return nil
}

// Groups answers `list --by`.
func (n *Networks) Groups(q block.Query, by, order string, limit int) (control.Groups, error) {
	now := time.Now()
	g, err := n.grouping(by)
	if err != nil {
		return control.Groups{}, err
	}
	n.o.Table.Walk(q, now, func(part []block.Blocked) {
		for i := range part {
			g.block(&part[i], datapath.DropsOf(n.o.Shield, part[i].Prefix))
		}
	})
	groups := g.sums()
	n.eachMailer(now, func(m *known.Mailer) {
		group, ok := g.ofSender(m.Source)
		if _, blocks := groups[group]; ok && blocks {
			groups.add(group, groupSums{known: 1})
		}
	})
	all := groups.largest(g, order, limit)
	all.By = by
	return all, nil
}

func (n *Networks) grouping(by string) (grouping, error) {
	of := n.o.GeoIP.Reader()
	ases, countries := n.o.GeoIP.Knows()
	switch by {
	case "net":
		room := make([]netBlock, 0, n.o.Table.Count(time.Now()).Blocks)
		return &byNet{blocks: room, groups: tally{}, of: of, broken: map[uint64]bool{}}, nil
	case "as":
		if !ases {
			return nil, n.noDatabase("the AS of a network")
		}
		return byAS{tally{}, of, map[uint64]string{}}, nil
	case "country":
		if !countries {
			return nil, n.noDatabase("the country of a network")
		}
		return byCountry{tally{}, of}, nil
	}
	return byCause{tally{}, func(a netip.Addr) block.Decision { return n.o.Table.Decide(n.o.Config.SourceOf(a), time.Now()) }}, nil
}

// eachMailer calls visit for the sources whose mail was accepted in the last four weeks.
func (n *Networks) eachMailer(now time.Time, visit func(*known.Mailer)) {
	for part, more := 0, true; more; more = part != 0 {
		var list []known.Mailer
		list, part = n.o.Known.Mailers(part, n.o.Table.Steady(now))
		for i := range list {
			visit(&list[i])
		}
	}
}

// latestWriters is how many senders Writers names, and nameTime how long it asks for their names.
const (
	latestWriters = 5
	nameTime      = time.Second
)

// Writers says whose mail it would cost to close an area.
func (n *Networks) Writers(ctx context.Context, of control.Area) (w control.Writers, err error) {
	var nets block.Prefixes
	if of.Prefix.IsValid() {
		err = nets.Add(of.Prefix)
	} else {
		nets, w.Name, err = n.networksOf(of.AS)
		w.Networks = nets.Len()
	}
	if err != nil {
		return w, err
	}
	n.eachMailer(time.Now(), func(m *known.Mailer) {
		source := n.o.Config.SourceOf(m.Source)
		if !nets.Covers(source) {
			return
		}
		w.Senders++
		w.Latest = append(w.Latest, control.Writer{Source: source, Days: m.Days, Last: m.Last})
		if len(w.Latest) >= 100*latestWriters {
			w.Latest = latest(w.Latest)
		}
	})
	if w.Latest = latest(w.Latest); len(w.Latest) > 0 {
		w.Last = w.Latest[0].Last
	}
	n.nameWriters(ctx, w.Latest)
	return w, nil
}

// latest returns the writers who matter most: those of the last day, and of these the most faithful.
func latest(list []control.Writer) []control.Writer {
	slices.SortFunc(list, func(a, b control.Writer) int {
		if c := b.Last.Compare(a.Last); c != 0 {
			return c
		}
		if a.Days != b.Days {
			return b.Days - a.Days
		}
		return a.Source.Compare(b.Source)
	})
	return list[:min(len(list), latestWriters)]
}

// nameWriters looks up the reverse names of writers, all at once.
func (n *Networks) nameWriters(ctx context.Context, list []control.Writer) {
	ctx, cancel := context.WithTimeout(ctx, nameTime)
	defer cancel()
	var lookups task.Group
	for i := range list {
		lookups.Go(func() {
			if n := n.o.Resolver.FCrDNS(ctx, list[i].Source.Addr()); len(n.Verified) > 0 {
				list[i].Name = n.Verified[0]
			}
		})
	}
	lookups.Wait()
}

// networksOf returns the networks of an AS, which must not be wider than a feed's.
func (n *Networks) networksOf(as uint32) (nets block.Prefixes, name string, err error) {
	if ases, _ := n.o.GeoIP.Knows(); !ases {
		return nets, "", n.noDatabase("the networks of an AS")
	}
	name = n.o.GeoIP.NetworksOf(as, func(p netip.Prefix) {
		if e := nets.Add(p); e != nil && err == nil {
			err = &control.Error{
				Status: http.StatusConflict, Text: fmt.Sprintf("AS%d cannot be closed as a whole: %v", as, e),
				Hint: "block those of its networks that attack: mxshieldctl list --by net",
			}
		}
	})
	if err == nil && nets.Len() == 0 {
		err = &control.Error{Status: http.StatusNotFound, Text: fmt.Sprintf("no database here has a network of AS%d", as), Hint: "mxshieldctl list --by as shows who attacks"}
	}
	return nets, name, err
}

// BlockAS closes the networks of an AS. They become one feed, so that one command opens them again. Like any feed it blocks no known
// sender, and other hosts do not hear of it.
func (n *Networks) BlockAS(who string, as uint32, dur time.Duration, forever bool, reason string) (done control.ASDone, err error) {
	nets, name, err := n.networksOf(as)
	if err != nil {
		return done, err
	}
	if dur == 0 && !forever {
		dur = n.o.Config.Block.For
	}
	done.AS, done.Name = as, name
	done.FeedDone, err = n.o.Feeds.SetFeed(who, control.FeedRequest{Name: fmt.Sprintf("as%d", as), For: dur, Reason: reason}, nets)
	return done, err
}
