//go:build ignore

/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This packet generator is used only by benchmarks. When run by BPF_PROG_TEST_RUN with live frames (Linux 5.18), it
 * sends packets with random sources to an interface as fast as a NIC would.
 */
#include "random_source.h"

char licence[] SEC("license") = "Dual BSD/GPL";

volatile const __u32 flood_to;		/* index of the target interface */
volatile const __u32 flood_first;	/* index of the first of flood_many sources; see permute_source() */
volatile const __u64 flood_many;
volatile const __u32 flood_sum;		/* sum of the IPv4 header's 16-bit words, except source and checksum */

static long (*const bpf_redirect)(__u32 ifindex, __u64 flags) = (void *)23;

SEC("xdp")
int mxshield_flood(struct xdp_md *ctx)
{
	struct ipv4hdr *ip = (void *)(long)ctx->data + sizeof(struct ethhdr);
	__u32 sum = flood_sum;

	if ((void *)(ip + 1) > (void *)(long)ctx->data_end)
		return XDP_DROP;
	ip->src = permute_source(flood_first + random_below(flood_many));
	sum += (ip->src & 0xffff) + (ip->src >> 16);
	sum = (sum & 0xffff) + (sum >> 16);
	sum = (sum & 0xffff) + (sum >> 16);
	ip->check = ~sum;
	return bpf_redirect(flood_to, 0);
}
