// Package bench has the parts of the benchmarks of package bpf that do not need its internals: the filters that
// mxshield is compared with, and the objects of the programs in bpf/c/test.
// The stress tests use those objects too. The *_bpfel* files are generated; see bpf/gen.go.
//
// The benchmarks themselves are in bpf/bench*_test.go, because they load programs onto the maps of a Shield.
//
// ctl/manual/benchmarks.md has the rates of the whole receive path.
//
// # The program alone
//
//	go test -run '^$' -bench PacketRate -benchtime 1x -timeout 30m ./bpf
//
// This prints millions of packets per CPU second on one core and on two, for mxshield and xdp-filter. It covers up to a
// million blocked addresses or networks, IPv6, spoofed SYNs, and packets that pass. BPF_PROG_TEST_RUN runs only the
// program, so the rows for tc leave out the cost of a socket buffer.
//
// # Blocked networks
//
//	go test -run '^$' -bench Networks -benchtime 1x ./bpf
//
// This prints the cost of a packet from a blocked network and from an unblocked client, relative to a blocklist with
// as many blocked clients and no networks. The networks have mixed lengths, and are scattered as in a feed or adjacent
// as in a country's list. MXSHIELD_BENCH_NETWORKS=FILE adds a sample of your own list, such as the IPv4 lists of the
// GitHub repository herrbischoff/country-ip-blocks. The ratios grow as the tables outgrow the CPU's cache.
//
// # Where the time goes
//
// In "make bench-packets", the row that drops everything shows the cost of the receive path. The column for one source
// adds the program's instructions: the parser, the checks of the port and of trials, the clock, the dense set and the
// drop counter. The remaining cost with many sources comes from the size of the dense set, and from the few addresses
// that it lacks. IPv6 sources and networks are in no such set, so each packet reads a line of a table.
//
// Two changes gain less than a tenth in a flood with 1% of unblocked sources: a separate parser for plain IPv4 ahead of
// the general one, and omitting the dense set's check for changes by mxshieldctl.
//
// A spoofed SYN in flood mode is parsed twice, and may read the 4 MB table of waiting clients. A smaller table would be
// faster, but would forget clients before they retransmit.
//
// # Loading a large table
//
//	MXSHIELD_BENCH_10M=1 go test -run '^$' -bench 'Table$' -benchtime 1x ./bpf
//
// This prints the CPU time and the memory per entry for loading up to 10 million IPv4 blocks into the kernel.
package bench
