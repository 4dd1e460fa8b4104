//go:build ignore

/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/* This object combines the production program with the source address generator of bench.h. */
#include "shield.c"

static __always_inline __u64 random_word(__u32 x)
{
	__u32 index = (__u64)(x * 0x9e3779b1U) * state.lines_v4 >> 32;
	__u64 *word = bpf_map_lookup_elem(&bloom_v4, &index);

	return word ? *(volatile __u64 *)word : 0;
}

#define BENCH_RANDOM_WORD(x) random_word(x)
#include "bench.h"
#include "listed_source.h"

/* mxshield_listed is mxshield_bench with BENCH_TABLE, for the sources in bench_sources. */
SEC("xdp")
int mxshield_listed(struct xdp_md *ctx)
{
	void *data = (void *)(long)ctx->data;
	void *end = (void *)(long)ctx->data_end;
	struct ipv4hdr *ip = data + sizeof(struct ethhdr);
	struct ipv6hdr *ip6 = (void *)ip;
	__u64 src = next_listed_source();

	if ((void *)(ip6 + 1) > end)
		return XDP_PASS;
	if (bench_v6) {
		ip6->src[0] = src;
		ip6->src[1] = src >> 32;
	} else {
		ip->src = src;
	}
	return finish_packet(ctx, parse_and_evaluate(data, end));
}
