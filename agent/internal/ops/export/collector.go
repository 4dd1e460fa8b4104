package export

import (
	"runtime"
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

// A collector exports the agent's status. It is called for each scrape, so it must be safe for concurrent use.
type collector func() control.Status

// An emitFunc reports the value of one series.
type emitFunc func(m *metric, value float64, labels ...string)

// Describe implements prometheus.Collector.
func (c collector) Describe(to chan<- *prometheus.Desc) {
	for _, m := range allMetrics {
		to <- m.desc
	}
}

// Collect implements prometheus.Collector.
func (c collector) Collect(to chan<- prometheus.Metric) {
	s := c()
	emit := func(m *metric, value float64, labels ...string) {
		for i := range labels {
			labels[i] = strings.ToValidUTF8(labels[i], "?")
		}
		to <- prometheus.MustNewConstMetric(m.desc, m.kind, value, labels...)
	}

	collectAgent(emit, &s)
	collectFilter(emit, &s)
	collectBlocks(emit, &s)
	collectDetection(emit, &s)
	collectInputs(emit, s.Inputs)
	collectNotify(emit, s.Notify)

	// The remaining metrics exist only if their feature is enabled.
	if s.Flood != nil {
		collectFlood(emit, s.Flood)
	}
	if s.FloodSubmission != nil {
		collectFloodCommon(emit, s.FloodSubmission,
			submissionFloodActive, submissionFloodAdmitRatio, submissionFloodSessions)
	}
	if s.Told != nil {
		collectResponder(emit, s.Told)
	}
	if s.DNS != nil {
		collectDNS(emit, s.DNS)
	}
	if s.Hold != nil {
		collectPreAccept(emit, s.Hold)
	}
	if s.Own != nil {
		collectOwnAddresses(emit, s.Own)
	}
	if s.Publish != nil {
		collectPublishedDNSBL(emit, s.Publish)
	}
	if s.Cluster != nil {
		collectCluster(emit, s.Cluster)
	}
}

func collectAgent(emit emitFunc, s *control.Status) {
	emit(buildInfo, 1, s.Version, runtime.Version(), s.Node)
	emit(startTime, float64(s.Started.UnixNano())/1e9)
	emit(warnings, float64(len(s.Warnings)))
	emit(stateFileBytes, float64(s.State.Bytes))
	emit(stateWriteFailed, boolToFloat(s.State.Error != ""))
	for what, n := range s.Skipped {
		emit(itemsSkippedAfterPanic, float64(n), what)
	}

	isOff := s.Off != nil
	emit(shieldMode, boolToFloat(isOff), "off")
	emit(shieldMode, boolToFloat(!isOff && s.DryRun), "dry_run")
	emit(shieldMode, boolToFloat(!isOff && !s.DryRun), "on")
}

func collectFilter(emit emitFunc, s *control.Status) {
	for _, iface := range s.Interfaces {
		emit(interfaceInfo, 1, iface.Name, iface.Mode)
	}
	for _, table := range s.Kernel {
		emit(bpfMapEntries, float64(table.Entries), table.Table)
		emit(bpfMapCapacity, float64(table.Capacity), table.Table)
	}
	if s.Limits != nil {
		emit(connectionLimit, float64(s.Limits.SYNPerSource), "source")
		emit(connectionLimit, float64(s.Limits.SYNTotal), "total")
	}

	for reason, n := range s.Packets {
		verdict, _, _ := strings.Cut(reason, "_")
		emit(packets, float64(n), verdict, reason)
	}
	emit(samplesLost, float64(s.SamplesLost))
	emit(sessionsEnded, float64(s.Ended))
}

func collectDetection(emit emitFunc, s *control.Status) {
	for mta, kinds := range s.EventsByMTA {
		for kind, n := range kinds {
			emit(events, float64(n), mta, kind)
		}
	}
	emit(scoredSources, float64(s.Sources))

	failing := 0
	for _, rule := range s.Senders {
		if rule.Error != "" {
			failing++
		}
	}
	emit(dnsAllowRules, float64(len(s.Senders)))
	emit(dnsAllowRulesFailing, float64(failing))
}

func collectResponder(emit emitFunc, r *control.ResponderStatus) {
	emit(responderActive, boolToFloat(r.Why == ""))
	emit(responderSourcesByStage, float64(r.Knocks), "knocked")
	emit(responderSourcesByStage, float64(r.Invited), "invited")
	emit(responderSourcesByStage, float64(r.Begun), "begun")
	emit(responderSourcesByStage, float64(r.Heard), "heard")
}

func collectOwnAddresses(emit emitFunc, own *control.OwnCount) {
	emit(ownAddresses, float64(own.Watched))
	emit(ownAddressesListed, float64(own.Listed))
	for zone, n := range own.Lists {
		emit(ownListingsByDNSBL, float64(n), zone)
	}
}

func collectPublishedDNSBL(emit emitFunc, p *control.Publish) {
	emit(publishedDNSBLQueries, float64(p.Queries))
	emit(publishedDNSBLHits, float64(p.Listed))
	emit(publishedDNSBLRefusedQueries, float64(p.Refused))
}

// collectNotify emits the notification counters, summed per channel type so that no recipient address becomes a label.
func collectNotify(emit emitFunc, channels []control.NotifyChannel) {
	sums := map[string]control.NotifyChannel{}
	for _, channel := range channels {
		sum := sums[channel.Way]
		sum.Sent += channel.Sent
		sum.Failed += channel.Failed
		sum.Waiting += channel.Waiting
		sums[channel.Way] = sum
	}

	for kind, sum := range sums {
		emit(notificationsSent, float64(sum.Sent), kind)
		emit(notificationsFailed, float64(sum.Failed), kind)
		emit(notificationsQueued, float64(sum.Waiting), kind)
	}
}

func boolToFloat(yes bool) float64 {
	if yes {
		return 1
	}
	return 0
}

func collectByFamily(emit emitFunc, m *metric, n block.Families, label string) {
	emit(m, float64(n.IPv4), label, "ipv4")
	emit(m, float64(n.IPv6), label, "ipv6")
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
	sums := map[string]*control.Input{}
	for _, in := range list {
		if in.Of == "" {
			sums[in.ID] = &in
			continue
		}
		if parent := sums[in.Of]; parent != nil {
			parent.LagSeconds = max(parent.LagSeconds, in.LagSeconds)
			parent.Truncated += in.Truncated
			parent.Suppressed += in.Suppressed
			parent.Untrusted += in.Untrusted
			parent.Dropped += in.Dropped
		}
	}

	for id, in := range sums {
		emit(inputLines, float64(in.Lines), id)
		emit(inputLagBytes, float64(in.Lag), id)
		emit(inputLagSeconds, in.LagSeconds, id)
		emit(inputTruncatedLines, float64(in.Truncated), id)
		emit(inputSuppressedMessages, float64(in.Suppressed), id)
		emit(inputUntrustedMessages, float64(in.Untrusted), id)
		emit(inputDroppedDatagrams, float64(in.Dropped), id)
		emit(inputFailing, boolToFloat(in.LastError != ""), id)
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

func collectPreAccept(emit emitFunc, p *control.PreAcceptStatus) {
	emit(preAcceptActive, boolToFloat(p.IPv4), "ipv4")
	emit(preAcceptActive, boolToFloat(p.IPv6), "ipv6")
	emit(preAcceptRateLimit, float64(p.Budget))
	emit(preAcceptDelayedConnections, float64(p.Held))
	emit(preAcceptResults, float64(p.Listed), "listed")
	emit(preAcceptResults, float64(p.Clean), "clean")
	emit(preAcceptResults, float64(p.Unanswered), "unanswered")
	emit(preAcceptResults, float64(p.Spared), "spared")
	emit(preAcceptResults, float64(p.Busy), "busy")
	emit(preAcceptResults, float64(p.Untold), "untold")
	emit(preAcceptKnownSenders, float64(p.Known))
	emit(preAcceptLatency, p.Millis/1000)
}

// collectFloodCommon emits the flood metrics that exist for both the MX ports and the submission ports.
func collectFloodCommon(emit emitFunc, f *control.Flood, active, ratio, sessions *metric) {
	isActive := !f.Since.IsZero()
	share := 1.0
	if isActive {
		share = f.Share
	}

	emit(active, boolToFloat(isActive))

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

func collectCluster(emit emitFunc, cluster *control.ClusterStatus) {
	for state, n := range cluster.States {
		emit(clusterNodes, float64(n), state)
	}
	emit(clusterLearnedEntries, float64(cluster.Learned))
	emit(clusterLagEntries, float64(cluster.Lag))
	emit(clusterSuspendedNodes, float64(len(cluster.Suspended)))
	emit(clusterClockOffset, cluster.ClockOffset)
	for name, m := range clusterCounters {
		emit(m, float64(cluster.Counters[name]))
	}
}
