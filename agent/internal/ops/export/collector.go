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
// Cardinality is bounded. Label values are constants, names from the config (inputs, DNSBLs, resolvers, interfaces) or
// names of cluster nodes. SMTP clients cannot create a label value, and there are no per-source series. A scrape is
// cheap because it only reads counters that the agent maintains anyway.

// newCollector returns a Prometheus collector that exports the agent's status. It calls status for each scrape, so
// status must be safe for concurrent use.
func newCollector(status func() control.Status) prometheus.Collector { return &collector{status} }

type collector struct{ status func() control.Status }

// Describe implements prometheus.Collector.
func (c *collector) Describe(to chan<- *prometheus.Desc) {
	for _, f := range allMetrics {
		to <- f.desc
	}
}

// Collect implements prometheus.Collector.
func (c *collector) Collect(to chan<- prometheus.Metric) {
	s := c.status()
	emit := func(f *metric, v float64, labels ...string) {
		for i := range labels {
			labels[i] = strings.ToValidUTF8(labels[i], "?")
		}
		to <- prometheus.MustNewConstMetric(f.desc, f.kind, v, labels...)
	}
	emit(buildInfo, 1, s.Version, runtime.Version(), s.Node)
	emit(startTime, float64(s.Started.UnixNano())/1e9)
	mode := "on"
	switch {
	case s.Off != nil:
		mode = "off"
	case s.DryRun:
		mode = "dry_run"
	}
	for _, m := range []string{"on", "off", "dry_run"} {
		emit(shieldMode, boolToFloat(m == mode), m)
	}
	emit(warnings, float64(len(s.Warnings)))
	for _, i := range s.Interfaces {
		emit(interfaceInfo, 1, i.Name, i.Mode)
	}
	for reason, n := range s.Packets {
		verdict, _, _ := strings.Cut(reason, "_")
		emit(packets, float64(n), verdict, reason)
	}
	emit(samplesLost, float64(s.SamplesLost))
	for _, t := range s.Kernel {
		emit(bpfMapEntries, float64(t.Entries), t.Table)
		emit(bpfMapCapacity, float64(t.Capacity), t.Table)
	}
	collectBlocks(emit, &s)
	for mta, kinds := range s.EventsByMTA {
		for kind, n := range kinds {
			emit(events, float64(n), mta, kind)
		}
	}
	emit(scoredSources, float64(s.Sources))
	emit(sessionsEnded, float64(s.Ended))
	for what, n := range s.Skipped {
		emit(itemsSkippedAfterPanic, float64(n), what)
	}
	collectInputs(emit, s.Inputs)
	emit(stateFileBytes, float64(s.State.Bytes))
	emit(stateWriteFailed, boolToFloat(s.State.Error != ""))
	failing := 0
	for _, r := range s.Senders {
		if r.Error != "" {
			failing++
		}
	}
	emit(dnsAllowRules, float64(len(s.Senders)))
	emit(dnsAllowRulesFailing, float64(failing))
	if l := s.Limits; l != nil {
		emit(connectionLimit, float64(l.SYNPerSource), "source")
		emit(connectionLimit, float64(l.SYNTotal), "total")
	}
	if s.Flood != nil {
		collectFlood(emit, s.Flood)
	}
	if t := s.Told; t != nil {
		emit(responderActive, boolToFloat(t.Why == ""))
		for step, n := range map[string]uint64{"knocked": t.Knocks, "invited": t.Invited, "begun": t.Begun, "heard": t.Heard} {
			emit(responderSourcesByStage, float64(n), step)
		}
	}
	if s.FloodSubmission != nil {
		collectFloodCommon(emit, s.FloodSubmission, submissionFloodActive, submissionFloodAdmitRatio, submissionFloodSessions)
	}
	if s.DNS != nil {
		collectDNS(emit, s.DNS)
	}
	if h := s.Hold; h != nil {
		collectPreAccept(emit, h)
	}
	if o := s.Own; o != nil {
		emit(ownAddresses, float64(o.Watched))
		emit(ownAddressesListed, float64(o.Listed))
		for list, n := range o.Lists {
			emit(ownListingsByDNSBL, float64(n), list)
		}
	}
	if p := s.Publish; p != nil {
		emit(publishedDNSBLQueries, float64(p.Queries))
		emit(publishedDNSBLHits, float64(p.Listed))
		emit(publishedDNSBLRefusedQueries, float64(p.Refused))
	}
	collectNotify(emit, s.Notify)
	if k := s.Cluster; k != nil {
		collectCluster(emit, k)
	}
}

// collectNotify emits the notification counters, summed per channel type so that no recipient address becomes a label.
func collectNotify(emit emitFunc, channels []control.NotifyChannel) {
	sum := map[string]*control.NotifyChannel{}
	for _, w := range channels {
		if sum[w.Way] == nil {
			sum[w.Way] = &control.NotifyChannel{}
		}
		s := sum[w.Way]
		s.Sent = s.Sent + w.Sent
		s.Failed = s.Failed + w.Failed
		s.Waiting = s.Waiting + w.Waiting
	}
	for kind, s := range sum {
		emit(notificationsSent, float64(s.Sent), kind)
		emit(notificationsFailed, float64(s.Failed), kind)
		emit(notificationsQueued, float64(s.Waiting), kind)
	}
}

type emitFunc func(f *metric, v float64, labels ...string)

func boolToFloat(yes bool) float64 {
	if yes {
		return 1
	}
	return 0
}

func collectByFamily(emit emitFunc, f *metric, n block.Families, label string) {
	emit(f, float64(n.IPv4), label, "ipv4")
	emit(f, float64(n.IPv6), label, "ipv6")
}

func collectBlocks(emit emitFunc, s *control.Status) {
	// Emit a series even for a block cause that has no blocks, because alert rules need series that always exist.
	for _, c := range block.Causes() {
		collectByFamily(emit, activeBlocks, s.Blocks.Causes[c], c.String())
		emit(blocksCreated, float64(s.Made[c.String()]), c.String())
	}
	for _, o := range s.Blocks.Origins {
		collectByFamily(emit, blocklistEntriesByOrigin, o.Families, o.Origin)
	}
	emit(manualAllowlistEntries, float64(s.Blocks.Allows))
	emit(unblockRecords, float64(s.Blocks.Clears))
	emit(unenforcedPrefixes, float64(s.Blocks.Unenforced))
}

// collectInputs emits one set of metrics per configured log input. The files that match a glob change over time, so
// their counters are added to those of the glob.
func collectInputs(emit emitFunc, list []control.Input) {
	sum := map[string]*control.Input{}
	for _, i := range list {
		if i.Of == "" {
			sum[i.ID] = &i
			continue
		}
		if parent := sum[i.Of]; parent != nil {
			parent.LagSeconds = max(parent.LagSeconds, i.LagSeconds)
			parent.Truncated += i.Truncated
			parent.Suppressed += i.Suppressed
			parent.Untrusted += i.Untrusted
			parent.Dropped += i.Dropped
		}
	}
	for id, i := range sum {
		emit(inputLines, float64(i.Lines), id)
		emit(inputLagBytes, float64(i.Lag), id)
		emit(inputLagSeconds, i.LagSeconds, id)
		emit(inputTruncatedLines, float64(i.Truncated), id)
		emit(inputSuppressedMessages, float64(i.Suppressed), id)
		emit(inputUntrustedMessages, float64(i.Untrusted), id)
		emit(inputDroppedDatagrams, float64(i.Dropped), id)
		emit(inputFailing, boolToFloat(i.LastError != ""), id)
	}
}

func collectDNS(emit emitFunc, d *control.DNS) {
	emit(dnsQueries, float64(d.Queries))
	emit(dnsSourcesQueried, float64(d.Asked))
	emit(dnsQueuedSources, float64(d.Waiting))
	emit(dnsDroppedSources, float64(d.Dropped))
	for _, r := range d.Resolvers {
		emit(resolverUp, boolToFloat(!r.Down), r.Server)
		emit(resolverFailures, float64(r.Failures), r.Server)
		emit(resolverLatency, r.Millis/1000, r.Server)
	}
	for _, l := range d.Lists {
		emit(dnsblQueries, float64(l.Asked), l.Zone)
		emit(dnsblHits, float64(l.Listed), l.Zone)
		emit(dnswlHits, float64(l.Welcomed), l.Zone)
		emit(dnsblErrors, float64(l.Errors), l.Zone)
		emit(dnsblSkippedLookups, float64(l.Skipped), l.Zone)
		emit(dnsblQuotaLeft, float64(l.Left), l.Zone)
		emit(dnsblLatency, l.Millis/1000, l.Zone)
		emit(dnsblSuspended, boolToFloat(l.IPv4 == "suspended"), l.Zone, "ipv4")
		emit(dnsblSuspended, boolToFloat(l.IPv6 == "suspended"), l.Zone, "ipv6")
	}
}

func collectPreAccept(emit emitFunc, h *control.PreAcceptStatus) {
	emit(preAcceptActive, boolToFloat(h.IPv4), "ipv4")
	emit(preAcceptActive, boolToFloat(h.IPv6), "ipv6")
	emit(preAcceptRateLimit, float64(h.Budget))
	emit(preAcceptDelayedConnections, float64(h.Held))
	for result, n := range map[string]uint64{
		"listed": h.Listed, "clean": h.Clean, "unanswered": h.Unanswered, "spared": h.Spared, "busy": h.Busy, "untold": h.Untold,
	} {
		emit(preAcceptResults, float64(n), result)
	}
	emit(preAcceptKnownSenders, float64(h.Known))
	emit(preAcceptLatency, h.Millis/1000)
}

// collectFloodCommon emits the flood metrics that exist for both the MX ports and the submission ports.
func collectFloodCommon(emit emitFunc, f *control.Flood, active, ratio, sessions *metric) {
	share := 1.
	if !f.Since.IsZero() {
		share = f.Share
	}
	emit(active, boolToFloat(!f.Since.IsZero()))
	emit(ratio, share)
	emit(sessions, float64(f.Strangers), "strangers")
	emit(sessions, float64(f.Served+f.Waiting-f.Strangers), "known")
}

func collectFlood(emit emitFunc, f *control.Flood) {
	collectFloodCommon(emit, f, floodActive, floodAdmitRatio, floodSessions)
	emit(floodKnownSenders, float64(f.Known))
	emit(floodsDetected, float64(f.Floods))
	emit(floodSessionsEnded, float64(f.Ended))
}

func collectCluster(emit emitFunc, k *control.ClusterStatus) {
	for _, state := range slices.Sorted(maps.Keys(k.States)) {
		emit(clusterNodes, float64(k.States[state]), state)
	}
	emit(clusterLearnedEntries, float64(k.Learned))
	emit(clusterLagEntries, float64(k.Lag))
	emit(clusterSuspendedNodes, float64(len(k.Suspended)))
	emit(clusterClockOffset, k.ClockOffset)
	for name, f := range clusterCounters {
		emit(f, float64(k.Counters[name]))
	}
}
