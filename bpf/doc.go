// Package bpf is the kernel side of mxshield. It loads the programs that drop packets, attaches them to interfaces,
// writes the tables of blocked prefixes, and reads the counters. No other package speaks to the kernel about any of
// this.
//
// The programs drop TCP packets from blocked sources to the protected ports. They can also limit new connections,
// hold the first one of an unknown source for a moment, and let in a part of the strangers only. They do not decide whom to block, and read nothing of a packet
// beyond the ports. What they cannot read passes. A block that has ended lets packets pass, even if no agent runs.
//
//	shield, err := bpf.Open(bpf.Options{})
//	...
//	err = shield.Set(netip.MustParsePrefix("192.0.2.7/32"), bpf.ScopeMX, time.Now().Add(72*time.Hour))
//	err = shield.Attach()
//
// # Go files
//
//	shield.go       Shield and all its methods; open.go: Open; options.go
//	map_tables.go       the block tables: which table an entry belongs into; map_entries.go: one entry of one table
//	map_exact.go        the table of IPv4 /32 and IPv6 /64; map_cidrs.go, map_keys.go: the others, and the keys of all
//	map_generation.go   a set of tables with its programs and pins; load.go makes them; map_grow.go: when
//	admission.go    new connections: who is allowed, the hold; admission_limits.go; flood.go, flood_penalties.go: who waits in a flood
//	answers.go      blocked sources that may hear why
//	attach.go       which interfaces; attach_interface.go: one interface
//	attach_mode.go         native XDP, tcx or clsact; load_error.go: why not, and what to do about it
//	attach_hooks.go        what is attached: attach_links.go, pinned links; attach_clsact.go, filters
//	attach_names.go   names, globs and "auto"; attach_devices.go: bonds, bridges and VLANs; attach_routes.go, attach_rtnetlink.go
//	attach_watch.go        when interfaces come, go or change their names
//	off.go       Off and On, which need no agent
//	clock.go        wall time and the time of the programs
//	requirements.go        what the kernel, the file system and the process must offer
//
// # C files
//
//	shield.c        the programs: for XDP; for tcx and clsact, with and without Ethernet header; and one that reads the clock
//	shield.h        the way of a packet: parse, port, decision, counter
//	packet.h        Ethernet, VLAN, IP and TCP headers; bare.h: packets without an Ethernet header
//	classify.h      protected port -> scope; exempt.h: local addresses that are not shielded
//	decide.h        source and scope -> reason; table.h: the exact tables, and how they are read while they are written
//	admit.h         a new connection; admission.h: who is allowed; rate.h: the limits; hold.h: the first SYN;
//	                strangers.h: who waits in a flood
//	answer.h        a blocked source that may hear why; visit.h: its connection; answer.c: hands that to the agent
//	maps.h          the maps and their formats, shared with Go; reason.h: reasons and scopes
//	sample.h        one of 1024 dropped packets is reported; clock.h: the time
//
// hash.h, hash.c, bench.h, bench.c, broken.c and flood.c are for tests and benchmarks.
//
// # Pins
//
// Maps, programs and links are pinned. So blocks, counters and dropping outlive the agent, a crash and an upgrade.
// [Options].Pins is a directory on a bpf file system, and has:
//
//	link-NAME             the link to interface NAME. bpffs allows no dots: '.' is written %2E, and '%' %25.
//	                      A filter at clsact has no pin, and is found by its name
//	new-...               exists for a moment while something is replaced. The next start removes what is left
//	answer                the link of the program that hands connections of blocked sources to the agent
//	gen-N/                a generation: tables and their programs. There are two for a moment while tables change
//
// A generation has:
//
//	exact-v4 exact-v6     ARRAY of lines of 64 bytes. A line has 5 IPv4 addresses, or the upper halves of 4 IPv6 addresses,
//	                      with the end and the drops of each
//	bloom-v4 bloom-v6     ARRAY of u64, the filters in front of them
//	cidr-v4 cidr-v6       LPM_TRIE -> struct cidr_value
//	cidr-near             ARRAY of u64, the bitmap in front of them
//	state                 ARRAY[1]: seeds, sizes, moves, clock
//	counters              PERCPU_ARRAY[64] of packets by reason
//	seen                  LRU_HASH of the sources that the hold has seen. If it is missing or has another size, it is made anew
//	prog-xdp prog-tc prog-ip  the programs, with the ports in them. The last two exist if they were ever needed
//
// The maps of limits and samples are not pinned: what they hold is worth nothing to another process.
//
// Open takes over the maps and loads new programs, because the ports may have changed. The links get the new programs
// without a gap. If a pinned map has another layout, Open returns an error that names it. The exact tables begin small
// and grow up to [Options].MaxExact. While one grows, the old and the new one are in memory.
//
// # Units and keys
//
// Scopes say which ports an entry closes: [ScopeMX], [ScopeSubmission], [ScopeAll]; 0 is a hole. Times are wall time.
// The kernel has units of half a second to a second, rounded up, and only this package converts them. Drops and
// counters are packets. Prefixes are canonical: without host bits, and IPv4 not mapped into IPv6.
//
// # Concurrency
//
// All methods of [Shield] may be called from several goroutines. Only one process writes: Open locks the pin directory.
// Off and On work beside it. Functions about interfaces and routes look at the network namespace of the calling thread.
package bpf
