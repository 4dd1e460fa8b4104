//go:build ignore

/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This packet generator is used only by benchmarks. BPF_PROG_TEST_RUN repeats one packet, so this program gives it the
 * next source address of a list and then jumps to the XDP program under test.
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

static long (*const bpf_tail_call)(void *ctx, void *programs, __u32 index) = (void *)12;

SEC("xdp")
int mxshield_flood(struct xdp_md *ctx)
{
	struct ipv4hdr *ip = (void *)(long)ctx->data + sizeof(struct ethhdr);

	if ((void *)(ip + 1) <= (void *)(long)ctx->data_end) {
		ip->src = next_listed_source();
		bpf_tail_call(ctx, &flood_target, 0);
	}
	return XDP_PASS;
}
