// Package block implements the block table, the replicated blocklist that decides whether packets from an address are
// dropped.
//
// The local node adds entries with Table.Apply, and entries from peers arrive through Table.Merge. The table computes
// which entries are in effect and passes the result to its Sink, which writes it to the kernel. Nothing else writes
// blocks to the kernel. All safety limits (never-block rules, maximum prefix width, maximum duration) are checked here,
// so they apply to every entry regardless of its origin.
//
// When several entries cover an address, they take precedence in this order:
//
//	never-block rules > allowlist entries in the config file
//	> manual entries (the most specific, then the latest)
//	> DNS-based allowlist entries (spf:, domain:)
//	> automatic blocks that no unblock cancels (the one that lasts longest)
//
// A manual block of the MX ports decides only about those ports. It never opens a port that another block closes.
//
// An unblock creates an unblock record, an entry of kind Clear. It covers every address in its prefix, cancels older
// blocks, and prevents automatic blocks during a grace period (called "hold" in the API). A lift is an unblock
// record that the client has earned, for example in a trial. It cancels only one class of automatic blocks, has no
// grace period, and is removed after a week.
//
// The package does no I/O. An entry passes through these components in order:
//
//	entryStore   stores entries, indexed by prefix (recordSet) and by originating node (originRegistry)
//	decider      decides which entries are in effect
//	entryCounts  counts the entries in effect
//	enforcer     keeps the Sink up to date
//	changeLog    records changes for watchers
//
// # Files
//
//	table.go       Table and its options
//	entry*         Entry, its encoding and its timestamp; enums.go: kinds, causes and scopes
//	apply*         local changes and their results; expire.go, wallclock.go: expiry and clock errors
//	decide.go      which entry applies to an address; decision.go: the methods that report it
//	precedence.go  which of two entries wins; lift.go: which blocks a lift cancels
//	never*         never-block rules
//	store_*        storage and indexes for the entries
//	replication_*  merging and comparing entries, and the replication logs; node_registry.go: the known nodes
//	peer_*         limits and trust for each peer; clear_peer_entries.go: voiding all entries of a peer
//	query_*        listing and counting; cursor.go: the position in a paged list
//	enforce*       updates of the Sink
//	feeds*         external blocklists; prefix_set.go: their compact storage
//	watch*         change notifications
//
// dnsbl_blocks.go contains the special rules for DNSBL-only blocks. parse.go, prefix_key.go, source_prefix.go and
// unix_time.go contain helpers for prefixes and times.
package block
