// Package block is the block table: it decides whether packets of an address are dropped.
//
// This node adds entries with Table.Apply, and other nodes' entries come in with Table.Merge. The table works out which
// entries are in force and passes the result to its Sink, which writes it to the kernel. Nothing else writes blocks to the
// kernel. Every safety rule (addresses that are never blocked, the widest prefix, the longest time) is checked here, so it
// applies to every entry, whoever made it.
//
// When several entries cover an address, the first of these wins:
//
//	addresses that are never blocked > allows in the config file
//	> manual entries (the most specific, then the latest)
//	> allows by name (spf:, domain:)
//	> automatic blocks that no clear cancels (the one that lasts longest)
//
// A clear is the entry that an unblock makes. It covers every address in its prefix, cancels the blocks that are older than
// itself, and prevents automatic blocks for a while (its hold).
//
// The package uses no files and no sockets. Its parts, in the order in which they see an entry:
//
//	ledger    stores entries: records finds them by prefix, origins by the node that made them
//	trust     decides which entries of other nodes count here
//	decider   decides which entries are in force
//	tally     counts them
//	enforcer  keeps the Sink up to date
//	watched   tells others what has changed
//
// # Files
//
//	table.go    Table and its options
//	entry*      Entry, its encoding and its timestamp; enums.go: kinds, causes and scopes
//	apply.go    local changes; result.go: their results; expire.go, wallclock.go: expiry and clock errors
//	decide.go   which entry applies to an address; mailbox.go, refusing.go: mailbox ports and DNSBL blocks
//	never*      addresses that are never blocked
//	store_*     storage and indexes for the entries
//	origin*     entries by node: merging, replication logs, rate limits and trust
//	query_*     listing and counting; cursor.go: the position in a paged list
//	enforce*    updates of the Sink
//	feeds.go    external blocklists; prefixes.go: their compact storage
//	watch.go    change notifications
//
// parse.go, prefix.go and source.go have helpers for prefixes and durations.
package block
