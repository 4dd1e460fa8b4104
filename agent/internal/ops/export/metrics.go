package export

import (
	"maps"
	"runtime"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// This file exports the agent's status to Prometheus. The metrics have the same names as in the status, with the units
// and suffixes that Prometheus expects.
//
//	mxshield_packets_total{verdict="drop",reason="drop_exact"} 123456
//	mxshield_blocks{cause="dictionary",family="ipv4"} 214
//
// The number of series is limited. Labels are fixed words, names from the config (inputs, lists, resolvers, interfaces) or names of
// cluster members. Mail clients cannot add a label, and there is no series for a single source. A scrape only reads counters that the
// agent keeps anyway, so it is cheap.

// newCollector returns a collector for the figures of the status. status is called at each scrape, and must be safe for
// concurrent use.
func newCollector(status func() control.Status) prometheus.Collector { return &collector{status} }

type collector struct{ status func() control.Status }

// Describe is part of prometheus.Collector.
func (c *collector) Describe(to chan<- *prometheus.Desc) {
	for _, f := range all {
		to <- f.desc
	}
}

// Collect is part of prometheus.Collector.
func (c *collector) Collect(to chan<- prometheus.Metric) {
	s := c.status()
	put := func(f *figure, v float64, labels ...string) {
		for i := range labels {
			labels[i] = strings.ToValidUTF8(labels[i], "?")
		}
		to <- prometheus.MustNewConstMetric(f.desc, f.kind, v, labels...)
	}
	put(buildInfo, 1, s.Version, runtime.Version(), s.Node)
	put(startTime, float64(s.Started.UnixNano())/1e9)
	mode := "on"
	switch {
	case s.Off != nil:
		mode = "off"
	case s.DryRun:
		mode = "dry_run"
	}
	for _, m := range []string{"on", "off", "dry_run"} {
		put(shieldMode, is(m == mode), m)
	}
	put(warnings, float64(len(s.Warnings)))
	for _, i := range s.Interfaces {
		put(interfaceInfo, 1, i.Name, i.Mode)
	}
	for reason, n := range s.Packets {
		verdict, _, _ := strings.Cut(reason, "_")
		put(packets, float64(n), verdict, reason)
	}
	put(samplesLost, float64(s.SamplesLost))
	for _, t := range s.Kernel {
		put(tableEntries, float64(t.Entries), t.Table)
		put(tableCapacity, float64(t.Capacity), t.Table)
	}
	blocks(put, &s)
	for mta, kinds := range s.EventsByMTA {
		for kind, n := range kinds {
			put(events, float64(n), mta, kind)
		}
	}
	put(sources, float64(s.Sources))
	put(sessionsEnded, float64(s.Ended))
	for what, n := range s.Skipped {
		put(skipped, float64(n), what)
	}
	inputs(put, s.Inputs)
	put(stateBytes, float64(s.State.Bytes))
	put(stateFailed, is(s.State.Error != ""))
	failing := 0
	for _, r := range s.Senders {
		if r.Error != "" {
			failing++
		}
	}
	put(senders, float64(len(s.Senders)))
	put(sendersFailing, float64(failing))
	if l := s.Limits; l != nil {
		put(limit, float64(l.SYNPerSource), "source")
		put(limit, float64(l.SYNTotal), "total")
	}
	if s.Flood != nil {
		flood(put, s.Flood)
	}
	if t := s.Told; t != nil {
		put(tellActive, is(t.Why == ""))
		for step, n := range map[string]uint64{"knocked": t.Knocks, "invited": t.Invited, "begun": t.Begun, "heard": t.Heard} {
			put(tellSteps, float64(n), step)
		}
	}
	if s.FloodSubmission != nil {
		floodAt(put, s.FloodSubmission, submissionFloodActive, submissionFloodShare, submissionFloodSessions)
	}
	if s.DNS != nil {
		dns(put, s.DNS)
	}
	if h := s.Hold; h != nil {
		hold(put, h)
	}
	if o := s.Own; o != nil {
		put(ownAddresses, float64(o.Watched))
		put(ownListed, float64(o.Listed))
		for list, n := range o.Lists {
			put(ownListings, float64(n), list)
		}
	}
	if p := s.Publish; p != nil {
		put(publishQueries, float64(p.Queries))
		put(publishListed, float64(p.Listed))
		put(publishRefused, float64(p.Refused))
	}
	notify(put, s.Notify)
	if k := s.Cluster; k != nil {
		cluster(put, k)
	}
}

// notify adds up the ways of a kind: there is no series for an address.
func notify(put putter, ways []control.NotifyWay) {
	sum := map[string]*control.NotifyWay{}
	for _, w := range ways {
		if sum[w.Way] == nil {
			sum[w.Way] = &control.NotifyWay{}
		}
		s := sum[w.Way]
		s.Sent, s.Failed, s.Waiting = s.Sent+w.Sent, s.Failed+w.Failed, s.Waiting+w.Waiting
	}
	for way, s := range sum {
		put(notifySent, float64(s.Sent), way)
		put(notifyFailed, float64(s.Failed), way)
		put(notifyWaiting, float64(s.Waiting), way)
	}
}

type putter func(f *figure, v float64, labels ...string)

func is(yes bool) float64 {
	if yes {
		return 1
	}
	return 0
}

func families(put putter, f *figure, n block.Families, label string) {
	put(f, float64(n.IPv4), label, "ipv4")
	put(f, float64(n.IPv6), label, "ipv6")
}

func blocks(put putter, s *control.Status) {
	for _, c := range block.Causes() { // also causes without blocks, because alerts need series that always exist
		families(put, standing, s.Blocks.Causes[c], c.String())
		put(made, float64(s.Made[c.String()]), c.String())
	}
	for _, o := range s.Blocks.Origins {
		families(put, entries, o.Families, o.Origin)
	}
	put(allows, float64(s.Blocks.Allows))
	put(clears, float64(s.Blocks.Clears))
	put(unenforced, float64(s.Blocks.Unenforced))
}

// inputs exports the inputs that the config names. The files of a pattern come and go, so their numbers are added up.
func inputs(put putter, list []control.Input) {
	sum := map[string]*control.Input{}
	for _, i := range list {
		if i.Of == "" {
			sum[i.ID] = &i
			continue
		}
		if of := sum[i.Of]; of != nil {
			of.LagSeconds = max(of.LagSeconds, i.LagSeconds)
			of.Truncated += i.Truncated
			of.Suppressed += i.Suppressed
			of.Untrusted += i.Untrusted
			of.Dropped += i.Dropped
		}
	}
	for id, i := range sum {
		put(inputLines, float64(i.Lines), id)
		put(inputLag, float64(i.Lag), id)
		put(inputLagSeconds, i.LagSeconds, id)
		put(inputTruncated, float64(i.Truncated), id)
		put(inputSuppressed, float64(i.Suppressed), id)
		put(inputUntrusted, float64(i.Untrusted), id)
		put(inputDropped, float64(i.Dropped), id)
		put(inputFailing, is(i.LastError != ""), id)
	}
}

func dns(put putter, d *control.DNS) {
	put(dnsQueries, float64(d.Queries))
	put(dnsAsked, float64(d.Asked))
	put(dnsWaiting, float64(d.Waiting))
	put(dnsDropped, float64(d.Dropped))
	for _, r := range d.Resolvers {
		put(resolverUp, is(!r.Down), r.Server)
		put(resolverFailures, float64(r.Failures), r.Server)
		put(resolverSeconds, r.Millis/1000, r.Server)
	}
	for _, l := range d.Lists {
		put(listAsked, float64(l.Asked), l.Zone)
		put(listListed, float64(l.Listed), l.Zone)
		put(listWelcomed, float64(l.Welcomed), l.Zone)
		put(listErrors, float64(l.Errors), l.Zone)
		put(listSkipped, float64(l.Skipped), l.Zone)
		put(listLeft, float64(l.Left), l.Zone)
		put(listSeconds, l.Millis/1000, l.Zone)
		put(listSuspended, is(l.IPv4 == "suspended"), l.Zone, "ipv4")
		put(listSuspended, is(l.IPv6 == "suspended"), l.Zone, "ipv6")
	}
}

func hold(put putter, h *control.Hold) {
	put(holdActive, is(h.IPv4), "ipv4")
	put(holdActive, is(h.IPv6), "ipv6")
	put(holdBudget, float64(h.Budget))
	put(holdHeld, float64(h.Held))
	for result, n := range map[string]uint64{
		"listed": h.Listed, "clean": h.Clean, "unanswered": h.Unanswered, "spared": h.Spared, "busy": h.Busy, "untold": h.Untold,
	} {
		put(holdResults, float64(n), result)
	}
	put(holdKnown, float64(h.Known))
	put(holdSeconds, h.Millis/1000)
}

// floodAt puts what the MX ports and the submission ports have in common.
func floodAt(put putter, f *control.Flood, active, ratio, sessions *figure) {
	share := 1.
	if !f.Since.IsZero() {
		share = f.Share
	}
	put(active, is(!f.Since.IsZero()))
	put(ratio, share)
	put(sessions, float64(f.Strangers), "strangers")
	put(sessions, float64(f.Served+f.Waiting-f.Strangers), "known")
}

func flood(put putter, f *control.Flood) {
	floodAt(put, f, floodActive, floodShare, floodSessions)
	put(floodKnown, float64(f.Known))
	put(floods, float64(f.Floods))
	put(floodEnded, float64(f.Ended))
}

func cluster(put putter, k *control.ClusterStatus) {
	for _, state := range slices.Sorted(maps.Keys(k.States)) {
		put(members, float64(k.States[state]), state)
	}
	put(clusterLearned, float64(k.Learned))
	put(clusterLag, float64(k.Lag))
	put(clusterSuspended, float64(len(k.Suspended)))
	put(clusterOffset, k.ClockOffset)
	for name, f := range clusterCounters {
		put(f, float64(k.Counters[name]))
	}
}
