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
//	shield.go     Shield and its methods; open.go and options.go create one
//	load*         loading the programs and maps (load.go), and explaining load and attach errors (load_error.go)
//	map_*         the block tables: the choice of a table (map_tables.go), single and batched updates (map_entries.go,
//	              map_bulk.go), IPv4 /32 and IPv6 /64 (map_exact.go), other prefixes (map_cidrs.go), and resizing
//	              (map_generation.go, map_grow.go)
//	attach*       attaching to interfaces: which ones (attach.go, attach_names.go, attach_devices.go, attach_routes.go),
//	              native XDP, tcx or clsact (attach_mode.go), one interface (attach_interface.go), existing attachments
//	              (attach_hooks.go), and interface changes (attach_watch.go)
//	admission*    new connections: the allowlist, rate limits and the delay of the first SYN
//	flood*        admission of unknown clients during a flood
//	pins*         the pin directory, and access to it without an agent (pins_read.go)
//	sample*       samples of dropped packets
//	answers.go    redirecting blocked sources to the SMTP responder; probe.go: probe connections
//	exempt.go     local addresses that are not protected
//	off.go        Off and On, which need no agent
//	reason.go     counters; clock.go: conversion between wall time and the time of the programs
//
// requirements.go checks the kernel, the file system and the process. The *_bpfel* files are generated; see gen.go.
//
// # C files
//
// The C sources are in the directory c. After any change to them, run "make generate".
//
//	c/shield.c     the programs: for XDP; for tcx and clsact, with and without Ethernet header; and one that reads the clock
//	c/shield.h     the steps for each packet: parse, check the port, decide, count
//	c/packet.h     Ethernet, VLAN, IP and TCP headers; c/bare.h: packets without an Ethernet header
//	c/classify.h   protected port -> scope; c/exempt.h: local addresses that are not protected
//	c/decide.h     source and scope -> reason; c/table.h: the exact tables, and how they are read while they are written
//	c/admit.h      a new connection; c/admission.h: the allowlist; c/rate.h: the limits; c/hold.h: the first SYN;
//	               c/strangers.h, c/backlog.h: admission during a flood
//	c/answer.h     redirection to the SMTP responder; c/visit.h: such a connection; c/answer.c: passes it to the agent
//	c/maps.h       the maps and their formats, shared with Go; c/reason.h: reasons and scopes
//	c/sample.h     one of 1024 dropped packets is reported; c/clock.h: the time; c/uapi.h: kernel definitions
//
// The programs in c/test are used only by tests and benchmarks.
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
