// Package bench has the parts of the benchmarks of package bpf that do not need its internals: the filters that
// mxshield is compared with, and the objects of the programs in bpf/c/test.
// The stress tests use those objects too. The *_bpfel* files are generated; see bpf/gen.go.
//
// The benchmarks themselves are in bpf/bench*_test.go, because they load programs onto the maps of a Shield.
//
// The results below guide changes to the programs. ctl/manual/benchmarks.md describes the machine, and has the rates of
// the whole receive path.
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
// The table shows the cost of a packet from a blocked network / from an unblocked client, relative to a blocklist with
// as many blocked clients and no networks. The networks have mixed lengths, and are scattered as in a feed or adjacent
// as in a country's list. MXSHIELD_BENCH_NETWORKS=FILE adds a sample of your own list, here the IPv4 lists of the
// GitHub repository herrbischoff/country-ip-blocks. The ratios grow as the tables outgrow the CPU's cache. They are
// medians of three runs of release 0.7.0, which differed by at most 14%.
//
//	Networks   IPv4, scattered  IPv4, adjacent  IPv4, country lists  IPv6
//	1,000      1.30 / 0.97      1.33 / 0.96     1.21 / 1.05          1.16 / 1.06
//	100,000    1.50 / 1.31      1.60 / 1.17     1.56 / 1.12          1.39 / 1.29
//	1,000,000  1.78 / 1.73      1.74 / 1.35     -                    1.96 / 2.21
//
// # Where the time goes
//
// In "make bench-packets" with 100,000 sources and warm tables, the receive path takes 63% of a SYN's time, as dropping
// everything shows. The program's instructions take about 28%, as one source shows: the parser, the checks of the port
// and of trials, the clock, the dense set and the total. The rest comes with the size of the dense set, and with the
// few addresses that it lacks. IPv6 sources and networks are in no such set, so each packet reads a line of a table.
//
// A spoofed SYN in flood mode is parsed twice, and may read the 4 MB table of waiting clients. A smaller table would be
// faster, but would forget clients before they retransmit.
//
// # Loading a large table
//
//	MXSHIELD_BENCH_10M=1 go test -run '^$' -bench 'Table$' -benchtime 1x ./bpf
//
// Loading 10 million IPv4 blocks into the kernel takes 4.0 s and 192 MB.
package bench
