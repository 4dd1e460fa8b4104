package export

import "github.com/prometheus/client_golang/prometheus"

// A metric holds the descriptor and the value type of a Prometheus metric.
type metric struct {
	desc *prometheus.Desc
	kind prometheus.ValueType
}

var allMetrics []*metric

func newCounter(name, help string, labels ...string) *metric {
	return newMetric(prometheus.CounterValue, name+"_total", help, labels)
}

func newGauge(name, help string, labels ...string) *metric {
	return newMetric(prometheus.GaugeValue, name, help, labels)
}

func newMetric(kind prometheus.ValueType, name, help string, labels []string) *metric {
	f := &metric{prometheus.NewDesc("mxshield_"+name, help, labels, nil), kind}
	allMetrics = append(allMetrics, f)
	return f
}

// These are the agent's Prometheus metrics. The packet counters live in the kernel and survive a restart of the agent.
// All other counters start at 0.
var (
	buildInfo     = newGauge("build_info", "Version of the agent and of Go, and the host's name; always 1.", "version", "goversion", "node")
	startTime     = newGauge("start_time_seconds", "When the agent started, in seconds since 1970.")
	shieldMode    = newGauge("shield_mode", "1 for the present mode of the shield: on, off (nothing is dropped until mxshieldctl on) or dry_run.", "mode")
	warnings      = newGauge("warnings", "Warnings that mxshieldctl status shows.")
	interfaceInfo = newGauge("interface_info", "Shielded interfaces and how the program is attached; always 1.", "interface", "mode")

	packets        = newCounter("packets", "Packets on the shielded interfaces, by verdict and reason, since the kernel's tables were made.", "verdict", "reason")
	samplesLost    = newCounter("drop_samples_lost", "Samples of dropped packets that the agent was too busy to read (mxshieldctl top).")
	bpfMapEntries  = newGauge("kernel_table_entries", "Entries in a table of the kernel.", "table")
	bpfMapCapacity = newGauge("kernel_table_capacity_entries", "Entries that fit; an exact table grows before it is full.", "table")

	activeBlocks             = newGauge("blocks", "Blocks in force, by cause and address family.", "cause", "family")
	blocksCreated            = newCounter("blocks_made", "Blocks that this agent made, by cause.", "cause")
	blocklistEntriesByOrigin = newGauge("entries", "Entries of the block table, in force or not, by the host that made them. The series with an empty origin counts those of all other hosts.", "origin", "family")
	manualAllowlistEntries   = newGauge("allows", "Manual allows in force.")
	unblockRecords           = newGauge("clears", "Unblocks that still prevent automatic blocks.")
	unenforcedPrefixes       = newGauge("unenforced_prefixes", "Prefixes that the kernel refused.")

	events                 = newCounter("events", "Events in the logs, by mail server and kind.", "mta", "event")
	scoredSources          = newGauge("sources", "Sources that have a score.")
	sessionsEnded          = newCounter("sessions_ended", "Live sessions of blocked sources that were ended.")
	itemsSkippedAfterPanic = newCounter("skipped", "Items that were skipped after an internal error of the agent, by type.", "what")
	dnsAllowRules          = newGauge("senders", "Allows by name (spf:, domain:, host:).")
	dnsAllowRulesFailing   = newGauge("senders_failing", "Allows by name that could not be refreshed.")

	inputLines              = newCounter("input_lines", "Lines read from a log.", "input")
	inputLagBytes           = newGauge("input_lag_bytes", "Bytes of a log that have not been read yet.", "input")
	inputLagSeconds         = newGauge("input_lag_seconds", "Age of the newest event read, while there is more to read.", "input")
	inputTruncatedLines     = newCounter("input_truncated_lines", "Lines that were too long and cut.", "input")
	inputSuppressedMessages = newCounter("input_suppressed_messages", "Messages that a log says were left out by rate limiting.", "input")
	inputUntrustedMessages  = newCounter("input_untrusted_messages", "Messages ignored because another user than the MTA's wrote them.", "input")
	inputDroppedDatagrams   = newCounter("input_dropped_datagrams", "Datagrams that the kernel dropped before they were read.", "input")
	inputFailing            = newGauge("input_failing", "1 if the log could not be read at the last try.", "input")

	stateFileBytes   = newGauge("state_bytes", "Size of the state file.")
	stateWriteFailed = newGauge("state_write_failed", "1 if the last write of the state file failed.")

	connectionLimit = newGauge("limit_connections_per_second", "Limit of new connections from one source and in total; 0: none. What is over it is in packets.", "limit")

	floodActive        = newGauge("flood_active", "1 while the mail server is full of strangers.")
	floodAdmitRatio    = newGauge("flood_strangers_ratio", "Share of strangers that is let in, 0 to 1.")
	floodSessions      = newGauge("flood_sessions", "Sessions of the mail server when they were counted last; outside a flood they are counted only while connections wait.", "whose")
	floodKnownSenders  = newGauge("flood_known_sources", "Known senders, who never wait.")
	floodsDetected     = newCounter("floods", "Floods of strangers.")
	floodSessionsEnded = newCounter("flood_sessions_ended", "Sessions that were ended in floods: too many from one source, or silent while strangers had all places.")

	responderActive         = newGauge("tell_active", "1 while blocked senders hear why they are blocked.")
	responderSourcesByStage = newCounter("tell_sources", "Blocked sources that knocked, were invited, began a conversation and heard why.", "step")

	submissionFloodActive     = newGauge("flood_submission_active", "1 while the submission service is full of strangers.")
	submissionFloodAdmitRatio = newGauge("flood_submission_strangers_ratio", "Share of strangers that is let in to the submission ports, 0 to 1.")
	submissionFloodSessions   = newGauge("flood_submission_sessions", "Sessions at the submission ports, as flood_sessions.", "whose")

	dnsQueries          = newCounter("dns_queries", "DNS queries sent.")
	dnsSourcesQueried   = newCounter("dns_sources_asked", "Sources that were looked up on DNS lists or in the reverse DNS.")
	dnsQueuedSources    = newGauge("dns_sources_waiting", "Sources that wait to be looked up.")
	dnsDroppedSources   = newCounter("dns_sources_dropped", "Sources that were not looked up because too many waited.")
	resolverUp          = newGauge("dns_resolver_up", "1 if a resolver answers.", "resolver")
	resolverFailures    = newCounter("dns_resolver_failures", "Queries that a resolver did not answer, or answered wrongly.", "resolver")
	resolverLatency     = newGauge("dns_resolver_answer_seconds", "How long a resolver takes to answer, smoothed.", "resolver")
	dnsblQueries        = newCounter("dns_list_asked", "Sources that were looked up on a DNS list.", "zone")
	dnsblHits           = newCounter("dns_list_listed", "Sources that a DNS list lists as bad.", "zone")
	dnswlHits           = newCounter("dns_list_welcomed", "Sources that a DNS list recommends.", "zone")
	dnsblErrors         = newCounter("dns_list_errors", "Errors and missing answers of a DNS list.", "zone")
	dnsblSkippedLookups = newCounter("dns_list_skipped", "Sources that were not looked up on a DNS list because of its rate limit, its budget or a suspension.", "zone")
	dnsblQuotaLeft      = newGauge("dns_list_queries_left", "Queries that are left of a DNS list's budget for today.", "zone")
	dnsblLatency        = newGauge("dns_list_answer_seconds", "How long a DNS list takes to answer, smoothed.", "zone")
	dnsblSuspended      = newGauge("dns_list_suspended", "1 if a DNS list is suspended.", "zone", "family")

	preAcceptActive             = newGauge("hold_active", "1 if new sources are looked up before they are accepted.", "family")
	preAcceptRateLimit          = newGauge("hold_budget_connections_per_second", "Most first connections that are held per second.")
	preAcceptDelayedConnections = newCounter("hold_connections", "First connections of new sources that were held.")
	preAcceptResults            = newCounter("hold_results", "Results for new sources. Listed ones are blocked, and all others are let in. Untold ones were never held.", "result")
	preAcceptKnownSenders       = newGauge("hold_known_sources", "Known senders, which are never held.")
	preAcceptLatency            = newGauge("hold_answer_seconds", "Time that the lists take to answer about a held source, smoothed.")

	ownAddresses       = newGauge("own_addresses", "Own addresses that are looked up on the DNS lists.")
	ownAddressesListed = newGauge("own_addresses_listed", "Own addresses that are on at least one list.")
	ownListingsByDNSBL = newGauge("own_listings", "Own addresses on a DNS list.", "zone")

	publishedDNSBLQueries        = newCounter("publish_queries", "Queries to the block table as a DNS list.")
	publishedDNSBLHits           = newCounter("publish_listed", "Answers of the block table as a DNS list that list an address.")
	publishedDNSBLRefusedQueries = newCounter("publish_refused", "Queries to the block table as a DNS list that were refused, because they did not come from its clients.")

	notificationsSent   = newCounter("notify_sent", "Messages to people and hooks that arrived.", "way")
	notificationsFailed = newCounter("notify_failed", "Messages to people and hooks that were given up.", "way")
	notificationsQueued = newGauge("notify_waiting", "Messages to people and hooks that wait for the next try.", "way")

	clusterNodes          = newGauge("cluster_members", "Other hosts of the cluster, and configured peers that do not answer, by state.", "state")
	clusterLearnedEntries = newGauge("cluster_learned_entries", "Entries learned from other hosts.")
	clusterLagEntries     = newGauge("cluster_lag_entries", "Entries that other hosts have and this one does not, as far as it knows.")
	clusterSuspendedNodes = newGauge("cluster_suspended_members", "Suspended hosts, whose entries are not enforced here.")
	clusterClockOffset    = newGauge("cluster_clock_offset_seconds", "How far this host's clock is ahead of the median of the other clocks.")

	// clusterCounters maps the counter names that `mxshieldctl peers` shows to their metrics.
	clusterCounters = map[string]*metric{
		"packets":            newCounter("cluster_packets", "Gossip packets received."),
		"streams":            newCounter("cluster_streams", "Gossip connections accepted."),
		"sent_packets":       newCounter("cluster_sent_packets", "Gossip packets sent."),
		"sent_messages":      newCounter("cluster_sent_messages", "Messages sent in gossip packets."),
		"sent_streams":       newCounter("cluster_sent_streams", "Batches of messages sent over connections."),
		"refused":            newCounter("cluster_refused", "Packets and connections that no key of the cluster can decrypt."),
		"malformed":          newCounter("cluster_malformed", "Packets and connections that do not follow the protocol."),
		"busy":               newCounter("cluster_busy", "Connections refused because too many were open."),
		"stranger":           newCounter("cluster_strangers", "Packets and connections from addresses that belong to no host of the cluster."),
		"inbox_full":         newCounter("cluster_inbox_full", "Messages dropped because this host was too busy."),
		"queue_full":         newCounter("cluster_queue_full", "Messages dropped because too much waited for a host."),
		"unsent":             newCounter("cluster_unsent", "Messages that could not be sent."),
		"send_errors":        newCounter("cluster_send_errors", "Errors while sending."),
		"crashed":            newCounter("cluster_crashed", "Messages dropped because they caused an internal error of this agent. The log has the details."),
		"entries_merged":     newCounter("cluster_entries_merged", "Entries of other hosts that were added to the block table."),
		"entries_early":      newCounter("cluster_entries_early", "Merged entries with stamps ahead of this host's clock."),
		"entries_refused":    newCounter("cluster_entries_refused", "Entries of other hosts that were refused."),
		"bursts_cut":         newCounter("cluster_bursts_cut", "Bursts of entries that were too long to send at once, and requests of other hosts that this host did not answer."),
		"unknown_version":    newCounter("cluster_unknown_version", "Messages of a version that this agent does not know."),
		"unknown_kind":       newCounter("cluster_unknown_kind", "Messages of a kind that this agent does not know."),
		"unknown_records":    newCounter("cluster_unknown_records", "Records of a kind that this agent does not know."),
		"messages_malformed": newCounter("cluster_messages_malformed", "Messages that could not be read."),
		"pulls":              newCounter("cluster_pulls", "Requests for entries that were missed."),
		"pull_timeouts":      newCounter("cluster_pull_timeouts", "Requests that were not answered in time."),
		"conflicts":          newCounter("cluster_conflicts", "How often another machine used the name of this host."),
		"suspensions":        newCounter("cluster_suspensions", "Members suspended because they would have blocked known senders."),
		"evidence_dropped":   newCounter("cluster_evidence_dropped", "Evidence of sources that was not sent or not kept."),
	}
)
