//go:build ignore

/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/* This object combines the production program with the source address generators of the tests and benchmarks. */
#include "shield.c"
#include "bench.h"
#include "listed_source.h"

volatile const __u32 bench_v6;

/* finish_packet applies admission checks, counting and sampling, as shield.c does. */
static __always_inline int finish_packet(struct xdp_md *ctx, enum reason reason)
{
	enum reason drop_reason = 0;
	__u64 drop_count;

	if (reason == COUNTED_DROP)
		return XDP_DROP;
	if (needs_admission_check(reason))
		drop_reason = check_admission(ctx, RELOAD_PTR(ctx->data), RELOAD_PTR(ctx->data_end));
	if (drop_reason)
		reason = drop_reason;
	drop_count = count_packet(reason);
	if (drop_count && should_sample(drop_count))
		report_drop_xdp(ctx, reason);
	return drop_count ? XDP_DROP : XDP_PASS;
}

/* mxshield_listed runs the production code on packets from the sources in bench_sources. */
SEC("xdp")
int mxshield_listed(struct xdp_md *ctx)
{
	void *data = (void *)(long)ctx->data;
	void *end = (void *)(long)ctx->data_end;
	struct ipv4hdr *ip = data + sizeof(struct ethhdr);
	struct ipv6hdr *ip6 = (void *)ip;
	__u64 src = next_listed_source();
	__u64 mark;

	if ((void *)(ip6 + 1) > end)
		return XDP_PASS;
	if (bench_v6) {
		ip6->src[0] = src;
		ip6->src[1] = src >> 32;
	} else {
		ip->src = src;
	}
	return finish_packet(ctx, parse_and_evaluate(data, end, &mark));
}
