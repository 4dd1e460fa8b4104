/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This file is used only by tests and benchmarks, and is never shipped or attached. It runs the production code with a
 * different source address each time.
 *
 * Repeating one packet would keep its entry in the L1 cache and hide nearly the whole cost of a large table. The
 * program therefore picks a source from the entire IPv4 space and writes it into the packet; see random_source.h. In an
 * IPv6 packet the value becomes the second 32 bits of the source, so each source is a /64 within one /32.
 */
#pragma once
#include "verdict.h"
#include "random_source.h"

enum { BENCH_DROP, BENCH_PARSE, BENCH_TABLE, BENCH_LPM, BENCH_STRESS, BENCH_LOAD };

volatile const __u32 bench_what;
volatile const __u32 bench_v6;
volatile const __u32 bench_miss;
volatile const __u32 bench_size;
volatile const __u32 bench_innocent;	/* stress test: first index of the unblocked sources */
__u64 bench_missed SEC(".data");	/* stress test: packets from blocked sources that passed */
__u64 bench_hurt SEC(".data");	/* stress test: packets from unblocked sources that were dropped */

static __always_inline int run_stress_step(void *data, void *end, struct ipv4hdr *ip)
{
	__u32 run = bench_run;
	int dropped;

	if (run & 1)
		ip->src = permute_source(random_below(bench_size));
	else
		ip->src = permute_source(bench_innocent + random_below((1ULL << 32) - bench_innocent));
	dropped = count_packet(parse_and_evaluate(data, end));
	if (run & 1 && !dropped)
		bench_missed++;
	if (!(run & 1) && dropped)
		bench_hurt++;
	return XDP_PASS;
}

#ifndef BENCH_LPM_LOOKUP
#define BENCH_LPM_LOOKUP(p, scope) PASS_NOT_BLOCKED
#endif
#ifndef BENCH_RANDOM_WORD
#define BENCH_RANDOM_WORD(x) (x)
#endif

/* finish_packet applies admission checks, counting and sampling, as shield.c does. */
static __always_inline int finish_packet(struct xdp_md *ctx, enum reason reason)
{
	enum reason drop_reason = 0;
	__u64 drop_count;

	if (needs_admission_check(reason))
		drop_reason = check_admission(ctx, RELOAD_PTR(ctx->data), RELOAD_PTR(ctx->data_end));
	if (drop_reason)
		reason = drop_reason;
	drop_count = count_packet(reason);
	if (drop_count && should_sample(drop_count))
		report_drop_xdp(ctx, reason);
	return drop_count ? XDP_DROP : XDP_PASS;
}

SEC("xdp")
int mxshield_bench(struct xdp_md *ctx)
{
	void *data = (void *)(long)ctx->data;
	void *end = (void *)(long)ctx->data_end;
	struct ipv4hdr *ip = data + sizeof(struct ethhdr);
	struct packet p = {};
	enum reason reason;
	__u32 src;
	__u8 scope;

	if ((void *)(ip + 1) > end)
		return XDP_PASS;
	if (bench_what == BENCH_STRESS)
		return run_stress_step(data, end, ip);
	src = permute_source((bench_miss ? bench_size : 0) + random_below(bench_miss ? (1ULL << 32) - bench_size : bench_size));
	if (bench_v6) {
		struct ipv6hdr *ip6 = (void *)ip;

		if ((void *)(ip6 + 1) > end)
			return XDP_PASS;
		ip6->src[1] = src;
	} else {
		ip->src = src;
	}

	switch (bench_what) {
	case BENCH_PARSE:
		if (parse_packet(data, end, &p) != UNDECIDED || !port_scope(p.dst_port))
			return XDP_PASS;
		return XDP_DROP;
	case BENCH_LOAD:
		if (parse_packet(data, end, &p) != UNDECIDED || !port_scope(p.dst_port))
			return XDP_PASS;
		/*
		 * Measure one cache miss. The next source depends on the loaded word, so that the CPU cannot prefetch
		 * the words of several packets at once. With real traffic, it also has other work to do between
		 * packets.
		 */
		bench_run += (__u32)BENCH_RANDOM_WORD(src) & 1;
		return XDP_DROP;
	case BENCH_TABLE:
		return finish_packet(ctx, parse_and_evaluate(data, end));
	case BENCH_LPM:
		reason = parse_packet(data, end, &p);
		if (reason == UNDECIDED) {
			scope = port_scope(p.dst_port);
			reason = scope ? BENCH_LPM_LOOKUP(&p, scope) : PASS_OTHER_PORT;
		}
		return finish_packet(ctx, reason);
	}
	return XDP_DROP;
}
