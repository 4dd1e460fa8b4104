package export

import "github.com/prometheus/client_golang/prometheus"

// A figure is a metric with its description.
type figure struct {
	desc *prometheus.Desc
	kind prometheus.ValueType
}

var all []*figure

func counter(name, help string, labels ...string) *figure {
	return add(prometheus.CounterValue, name+"_total", help, labels)
}

func gauge(name, help string, labels ...string) *figure {
	return add(prometheus.GaugeValue, name, help, labels)
}

func add(kind prometheus.ValueType, name, help string, labels []string) *figure {
	f := &figure{prometheus.NewDesc("mxshield_"+name, help, labels, nil), kind}
	all = append(all, f)
	return f
}

// The counters of packets are in the kernel and continue when the agent restarts. All others begin at 0.
var (
	buildInfo     = gauge("build_info", "Version of the agent and of Go, and the host's name; always 1.", "version", "goversion", "node")
	startTime     = gauge("start_time_seconds", "When the agent started, in seconds since 1970.")
	shieldMode    = gauge("shield_mode", "1 for the present mode of the shield: on, off (nothing is dropped until mxshieldctl on) or dry_run.", "mode")
	warnings      = gauge("warnings", "Warnings that mxshieldctl status shows.")
	interfaceInfo = gauge("interface_info", "Shielded interfaces and how the program is attached; always 1.", "interface", "mode")

	packets       = counter("packets", "Packets on the shielded interfaces, by verdict and reason, since the kernel's tables were made.", "verdict", "reason")
	samplesLost   = counter("drop_samples_lost", "Samples of dropped packets that the agent was too busy to read (mxshieldctl top).")
	tableEntries  = gauge("kernel_table_entries", "Entries in a table of the kernel.", "table")
	tableCapacity = gauge("kernel_table_capacity_entries", "Entries that fit; an exact table grows before it is full.", "table")

	standing   = gauge("blocks", "Blocks in force, by cause and address family.", "cause", "family")
	made       = counter("blocks_made", "Blocks that this agent made, by cause.", "cause")
	entries    = gauge("entries", "Entries of the block table, in force or not, by the host that made them. The series with an empty origin counts those of all other hosts.", "origin", "family")
	allows     = gauge("allows", "Manual allows in force.")
	clears     = gauge("clears", "Unblocks that still prevent automatic blocks.")
	unenforced = gauge("unenforced_prefixes", "Prefixes that the kernel refused.")

	events         = counter("events", "Events in the logs, by mail server and kind.", "mta", "event")
	sources        = gauge("sources", "Sources that have a score.")
	sessionsEnded  = counter("sessions_ended", "Live sessions of blocked sources that were ended.")
	skipped        = counter("skipped", "Items that were skipped after an internal error of the agent, by type.", "what")
	senders        = gauge("senders", "Allows by name (spf:, domain:, host:).")
	sendersFailing = gauge("senders_failing", "Allows by name that could not be refreshed.")

	inputLines      = counter("input_lines", "Lines read from a log.", "input")
	inputLag        = gauge("input_lag_bytes", "Bytes of a log that have not been read yet.", "input")
	inputLagSeconds = gauge("input_lag_seconds", "Age of the newest event read, while there is more to read.", "input")
	inputTruncated  = counter("input_truncated_lines", "Lines that were too long and cut.", "input")
	inputSuppressed = counter("input_suppressed_messages", "Messages that a log says were left out by rate limiting.", "input")
	inputUntrusted  = counter("input_untrusted_messages", "Messages ignored because another user than the MTA's wrote them.", "input")
	inputDropped    = counter("input_dropped_datagrams", "Datagrams that the kernel dropped before they were read.", "input")
	inputFailing    = gauge("input_failing", "1 if the log could not be read at the last try.", "input")

	stateBytes  = gauge("state_bytes", "Size of the state file.")
	stateFailed = gauge("state_write_failed", "1 if the last write of the state file failed.")

	limit = gauge("limit_connections_per_second", "Limit of new connections from one source and in total; 0: none. What is over it is in packets.", "limit")

	floodActive   = gauge("flood_active", "1 while the mail server is full of strangers.")
	floodShare    = gauge("flood_strangers_ratio", "Share of strangers that is let in, 0 to 1.")
	floodSessions = gauge("flood_sessions", "Sessions of the mail server when they were counted last; outside a flood they are counted only while connections wait.", "whose")
	floodKnown    = gauge("flood_known_sources", "Known senders, who never wait.")
	floods        = counter("floods", "Floods of strangers.")
	floodEnded    = counter("flood_sessions_ended", "Sessions that were ended in floods: too many from one source, or silent while strangers had all places.")

	tellActive = gauge("tell_active", "1 while blocked senders hear why they are blocked.")
	tellSteps  = counter("tell_sources", "Blocked sources that knocked, were invited, began a conversation and heard why.", "step")

	submissionFloodActive   = gauge("flood_submission_active", "1 while the submission service is full of strangers.")
	submissionFloodShare    = gauge("flood_submission_strangers_ratio", "Share of strangers that is let in to the submission ports, 0 to 1.")
	submissionFloodSessions = gauge("flood_submission_sessions", "Sessions at the submission ports, as flood_sessions.", "whose")

	dnsQueries       = counter("dns_queries", "DNS queries sent.")
	dnsAsked         = counter("dns_sources_asked", "Sources that were looked up on DNS lists or in the reverse DNS.")
	dnsWaiting       = gauge("dns_sources_waiting", "Sources that wait to be looked up.")
	dnsDropped       = counter("dns_sources_dropped", "Sources that were not looked up because too many waited.")
	resolverUp       = gauge("dns_resolver_up", "1 if a resolver answers.", "resolver")
	resolverFailures = counter("dns_resolver_failures", "Queries that a resolver did not answer, or answered wrongly.", "resolver")
	resolverSeconds  = gauge("dns_resolver_answer_seconds", "How long a resolver takes to answer, smoothed.", "resolver")
	listAsked        = counter("dns_list_asked", "Sources that were looked up on a DNS list.", "zone")
	listListed       = counter("dns_list_listed", "Sources that a DNS list lists as bad.", "zone")
	listWelcomed     = counter("dns_list_welcomed", "Sources that a DNS list recommends.", "zone")
	listErrors       = counter("dns_list_errors", "Errors and missing answers of a DNS list.", "zone")
	listSkipped      = counter("dns_list_skipped", "Sources that were not looked up on a DNS list because of its rate limit, its budget or a suspension.", "zone")
	listLeft         = gauge("dns_list_queries_left", "Queries that are left of a DNS list's budget for today.", "zone")
	listSeconds      = gauge("dns_list_answer_seconds", "How long a DNS list takes to answer, smoothed.", "zone")
	listSuspended    = gauge("dns_list_suspended", "1 if a DNS list is suspended.", "zone", "family")

	holdActive  = gauge("hold_active", "1 if new sources are looked up before they are accepted.", "family")
	holdBudget  = gauge("hold_budget_connections_per_second", "Most first connections that are held per second.")
	holdHeld    = counter("hold_connections", "First connections of new sources that were held.")
	holdResults = counter("hold_results", "Results for new sources. Listed ones are blocked, and all others are let in. Untold ones were never held.", "result")
	holdKnown   = gauge("hold_known_sources", "Known senders, which are never held.")
	holdSeconds = gauge("hold_answer_seconds", "Time that the lists take to answer about a held source, smoothed.")

	ownAddresses = gauge("own_addresses", "Own addresses that are looked up on the DNS lists.")
	ownListed    = gauge("own_addresses_listed", "Own addresses that are on at least one list.")
	ownListings  = gauge("own_listings", "Own addresses on a DNS list.", "zone")

	publishQueries = counter("publish_queries", "Queries to the block table as a DNS list.")
	publishListed  = counter("publish_listed", "Answers of the block table as a DNS list that list an address.")
	publishRefused = counter("publish_refused", "Queries to the block table as a DNS list that were refused, because they did not come from its clients.")

	notifySent    = counter("notify_sent", "Messages to people and hooks that arrived.", "way")
	notifyFailed  = counter("notify_failed", "Messages to people and hooks that were given up.", "way")
	notifyWaiting = gauge("notify_waiting", "Messages to people and hooks that wait for the next try.", "way")

	members          = gauge("cluster_members", "Other hosts of the cluster, and configured peers that do not answer, by state.", "state")
	clusterLearned   = gauge("cluster_learned_entries", "Entries learned from other hosts.")
	clusterLag       = gauge("cluster_lag_entries", "Entries that other hosts have and this one does not, as far as it knows.")
	clusterSuspended = gauge("cluster_suspended_members", "Suspended hosts, whose entries are not enforced here.")
	clusterOffset    = gauge("cluster_clock_offset_seconds", "How far this host's clock is ahead of the median of the other clocks.")

	// The counters of the cluster, by their names in `mxshieldctl peers`.
	clusterCounters = map[string]*figure{
		"packets":            counter("cluster_packets", "Gossip packets received."),
		"streams":            counter("cluster_streams", "Gossip connections accepted."),
		"sent_packets":       counter("cluster_sent_packets", "Gossip packets sent."),
		"sent_messages":      counter("cluster_sent_messages", "Messages sent in gossip packets."),
		"sent_streams":       counter("cluster_sent_streams", "Batches of messages sent over connections."),
		"refused":            counter("cluster_refused", "Packets and connections that no key of the cluster can decrypt."),
		"malformed":          counter("cluster_malformed", "Packets and connections that do not follow the protocol."),
		"busy":               counter("cluster_busy", "Connections refused because too many were open."),
		"stranger":           counter("cluster_strangers", "Packets and connections from addresses that belong to no host of the cluster."),
		"inbox_full":         counter("cluster_inbox_full", "Messages dropped because this host was too busy."),
		"queue_full":         counter("cluster_queue_full", "Messages dropped because too much waited for a host."),
		"unsent":             counter("cluster_unsent", "Messages that could not be sent."),
		"send_errors":        counter("cluster_send_errors", "Errors while sending."),
		"crashed":            counter("cluster_crashed", "Messages dropped because they caused an internal error of this agent. The log has the details."),
		"entries_merged":     counter("cluster_entries_merged", "Entries of other hosts that were added to the block table."),
		"entries_early":      counter("cluster_entries_early", "Merged entries with stamps ahead of this host's clock."),
		"entries_refused":    counter("cluster_entries_refused", "Entries of other hosts that were refused."),
		"bursts_cut":         counter("cluster_bursts_cut", "Bursts of entries that were too long to send at once, and requests of other hosts that this host did not answer."),
		"unknown_version":    counter("cluster_unknown_version", "Messages of a version that this agent does not know."),
		"unknown_kind":       counter("cluster_unknown_kind", "Messages of a kind that this agent does not know."),
		"unknown_records":    counter("cluster_unknown_records", "Records of a kind that this agent does not know."),
		"messages_malformed": counter("cluster_messages_malformed", "Messages that could not be read."),
		"pulls":              counter("cluster_pulls", "Requests for entries that were missed."),
		"pull_timeouts":      counter("cluster_pull_timeouts", "Requests that were not answered in time."),
		"conflicts":          counter("cluster_conflicts", "How often another machine used the name of this host."),
		"suspensions":        counter("cluster_suspensions", "Members suspended because they would have blocked known senders."),
		"evidence_dropped":   counter("cluster_evidence_dropped", "Evidence of sources that was not sent or not kept."),
	}
)
