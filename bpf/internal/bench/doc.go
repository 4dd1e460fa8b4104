// Package bench has the parts of the benchmarks of package bpf that do not need its internals: the filters that
// mxshield is compared with, and the objects of the programs in bpf/c/test.
// The stress tests use those objects too. The *_bpfel* files are generated; see bpf/gen.go.
//
// The benchmarks themselves are in bpf/bench*_test.go, because they load programs onto the maps of a Shield.
//
// The results below guide changes to the programs. ctl/manual/benchmarks.md describes the machine, and has the rates of
// the whole receive path.
//
// # Changes that were tried
//
// These are relative rates of "make bench-packets" with 100,000 sources. Only the first change is in use.
//
//	Change                                                               Rate
//	Skip the Bloom filter while the packets come from blocked addresses  1.27
//	Count an entry's drops without an atomic instruction / not at all    1.10 / 1.07
//	Load both buckets at once                                            0.98
//	A table of twice the size                                            0.97
//
// Spoofed SYNs in flood mode spend most of their time on the 4 MB table of waiting clients. With an eighth of that
// size, the program is 2.6 times as fast, but forgets clients before they retransmit, so the table keeps its size. In
// 90 seconds of the flood idle/concurrent=3000/spoofed=100000, 77% of first-time mail was delivered on the first
// attempt with the full table, and 23% with the small one.
//
// # The program alone
//
//	go test -run '^$' -bench PacketRate -benchtime 1x -timeout 30m ./bpf
//
// These are millions of packets per CPU second, from one run. In parentheses is mxshield's rate divided by that of the
// row. From run to run, a rate typically varies by 15%, and a ratio by 7%. BPF_PROG_TEST_RUN runs only the program, so
// the rows for tc leave out the cost of a socket buffer. The last column is for one source.
//
// The first seven kinds of traffic come from random sources in a blocklist of that size, from 1,000 of its entries
// ("hot"), or from one entry. The others come from unblocked sources, with 100,000 blocked addresses; in flood mode,
// there are 300 allowlisted networks and 10,000 known senders. mxshield has the tables of an agent that has grown to
// that size, and its default config, except that a million networks need a higher limit. "Drop everything" shows the
// cost of the benchmark itself.
//
//	Traffic                     Filter           One core     Two cores    Hot sources  One source   On two cores
//	1,000 addresses             mxshield         15.2         28.9         15.7         17.8         31.0
//	                            mxshield at tc   12.8 (1.19)  18.4 (1.57)  11.8 (1.32)  13.9 (1.28)  24.2 (1.28)
//	                            xdp-filter       13.8 (1.11)  24.8 (1.17)  13.0 (1.21)  15.6 (1.14)  28.5 (1.09)
//	1,000 networks              mxshield         9.8          19.8         9.7          12.0         21.9
//	                            mxshield at tc   8.8 (1.11)   12.9 (1.54)  8.3 (1.17)   10.2 (1.18)  17.6 (1.24)
//	100,000 addresses           drop everything  28.7 (0.31)  52.6 (0.28)  26.7 (0.56)  28.2 (0.62)  53.2 (0.60)
//	                            mxshield         8.8          14.7         15.0         17.4         31.7
//	                            mxshield at tc   7.5 (1.17)   13.4 (1.10)  12.0 (1.25)  12.9 (1.34)  22.9 (1.38)
//	                            xdp-filter       2.2 (3.92)   4.9 (2.99)   12.2 (1.23)  16.0 (1.08)  30.1 (1.05)
//	100,000 networks            mxshield         4.6          7.9          8.4          10.8         18.9
//	                            mxshield at tc   4.5 (1.04)   7.8 (1.02)   7.4 (1.14)   9.1 (1.20)   16.3 (1.16)
//	1,000,000 addresses         mxshield         3.8          7.5          12.4         17.1         29.0
//	                            mxshield at tc   3.7 (1.03)   6.9 (1.09)   10.2 (1.22)  13.7 (1.25)  22.1 (1.31)
//	                            xdp-filter       1.4 (2.70)   2.8 (2.73)   8.0 (1.56)   15.1 (1.13)  27.6 (1.05)
//	1,000,000 networks          mxshield         2.5          4.7          4.7          8.4          16.2
//	                            mxshield at tc   2.3 (1.05)   4.5 (1.03)   4.3 (1.10)   7.4 (1.14)   13.6 (1.20)
//	100,000 IPv6 /64s           mxshield         5.3          8.9          10.7         13.1         24.2
//	                            mxshield at tc   5.1 (1.05)   8.5 (1.05)   9.4 (1.13)   12.2 (1.07)  20.7 (1.17)
//	                            xdp-filter       1.8 (2.91)   3.3 (2.69)   6.6 (1.61)   8.8 (1.49)   16.0 (1.51)
//	Spoofed SYNs in flood mode  mxshield         3.7          7.6
//	                            mxshield at tc   3.7 (1.01)   7.1 (1.07)
//	Passing, to a mail port     mxshield         14.6         29.9
//	                            mxshield at tc   11.4 (1.27)  22.4 (1.33)
//	                            xdp-filter       4.1 (3.58)   6.5 (4.59)
//	Passing, to another port    mxshield         23.8         45.4
//	                            mxshield at tc   17.1 (1.39)  33.5 (1.36)
//	                            xdp-filter       6.1 (3.87)   11.4 (3.99)
//
// mxshield leads when the sources are many, because a drop then costs one cache miss instead of several. With one IPv4
// source, the two programs are close. xdp-filter cannot block networks.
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
// In "make bench-packets" with 100,000 sources, a SYN takes about 230 ns. The receive path takes 35 ns, as dropping
// everything shows, and the program 20 ns, as one source shows. The rest comes with the size of the table, in which
// each packet reads another cache line.
//
// # Loading a large table
//
//	MXSHIELD_BENCH_10M=1 go test -run '^$' -bench 'Table$' -benchtime 1x ./bpf
//
// Loading 10 million IPv4 blocks into the kernel takes 4.0 s and 192 MB.
//
// # Closing sessions and daily trials
//
// The manual shows "make bench-packets" with both at once. These rows of the same run show each alone.
//
//	Sources, state             SYNs         Data         Bare ACKs    One source   Unblocked   Mail
//	1,000, closing sessions    13.3 (1.00)  15.0 (1.03)  14.0 (0.95)  18.9 (1.02)  0.5 (1.01)  40
//	1,000, daily trial         14.9 (1.02)  15.7 (0.99)  14.7 (1.01)  17.6 (0.99)  0.5 (1.00)  40
//	100,000, closing sessions  4.4 (1.01)   4.5 (1.09)   4.5 (1.06)   16.8 (0.99)  0.5 (1.00)  29
//	100,000, daily trial       4.2 (0.99)   4.8 (1.13)   4.7 (0.94)   18.3 (0.98)  0.4 (0.97)  26
package bench
