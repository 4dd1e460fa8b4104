/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This file is used only by the stress tests, and is never shipped or attached. It runs the production code with a
 * different source address each time, alternately a blocked and an unblocked one; see random_source.h.
 */
#pragma once
#include "verdict.h"
#include "random_source.h"

volatile const __u32 bench_size;	/* number of blocked sources */
volatile const __u32 bench_innocent;	/* first index of the unblocked sources */
__u64 bench_missed SEC(".data");	/* packets from blocked sources that passed */
__u64 bench_hurt SEC(".data");	/* packets from unblocked sources that were dropped */

SEC("xdp")
int mxshield_bench(struct xdp_md *ctx)
{
	void *data = (void *)(long)ctx->data;
	void *end = (void *)(long)ctx->data_end;
	struct ipv4hdr *ip = data + sizeof(struct ethhdr);
	__u32 run = bench_run;
	__u64 mark;
	enum reason reason;
	int dropped;

	if ((void *)(ip + 1) > end)
		return XDP_PASS;
	if (run & 1)
		ip->src = permute_source(random_below(bench_size));
	else
		ip->src = permute_source(bench_innocent + random_below((1ULL << 32) - bench_innocent));

	admission.use_fast_drop = run >> 1 & 1; /* effective if the test has started a packet flood */
	reason = parse_and_evaluate(data, end, &mark);
	dropped = reason == COUNTED_DROP || count_packet(reason);
	if (run & 1 && !dropped)
		bench_missed++;
	if (!(run & 1) && dropped)
		bench_hurt++;
	return XDP_PASS;
}
