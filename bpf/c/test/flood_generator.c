//go:build ignore

/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * These packet generators are used only by benchmarks. BPF_PROG_TEST_RUN repeats one packet, so a generator gives it
 * the next source address of a list and then jumps to the program under test.
 */
#include "listed_source.h"

char licence[] SEC("license") = "Dual BSD/GPL";

#define BPF_MAP_TYPE_PROG_ARRAY 3

struct {
	__uint(type, BPF_MAP_TYPE_PROG_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, __u32);
} flood_target SEC(".maps");

volatile const __u32 flood_v6;

static long (*const bpf_tail_call)(void *ctx, void *programs, __u32 index) = (void *)12;

static __always_inline void run_target(void *ctx, void *data, void *end)
{
	struct ipv4hdr *ip = data + sizeof(struct ethhdr);
	struct ipv6hdr *ip6 = (void *)ip;
	__u64 src = next_listed_source();

	if ((void *)(ip6 + 1) > end)
		return;
	if (flood_v6) {
		ip6->src[0] = src;
		ip6->src[1] = src >> 32;
	} else {
		ip->src = src;
	}
	bpf_tail_call(ctx, &flood_target, 0);
}

/* NO_TARGET is a verdict that no program under test returns. */
#define NO_TARGET 0

SEC("xdp")
int mxshield_flood(struct xdp_md *ctx)
{
	run_target(ctx, (void *)(long)ctx->data, (void *)(long)ctx->data_end);
	return NO_TARGET;
}

SEC("tcx/ingress")
int mxshield_flood_tc(struct __sk_buff *skb)
{
	run_target(skb, (void *)(long)skb->data, (void *)(long)skb->data_end);
	return NO_TARGET;
}
