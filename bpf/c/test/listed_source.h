/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/* This file supplies source addresses from a list that a benchmark has prepared. */
#pragma once
#include "random_source.h"

/* bench_sources holds IPv4 addresses or the upper halves of IPv6 addresses, in network order. It is read in a cycle. */
#define BENCH_SOURCES (1 << 20)

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__uint(map_flags, BPF_F_MMAPABLE);
	__type(key, __u32);
	__type(value, __u64);
} bench_sources SEC(".maps");

static __always_inline __u64 next_listed_source(void)
{
	__u32 index = bench_run++ % BENCH_SOURCES;
	__u64 *source = bpf_map_lookup_elem(&bench_sources, &index);

	return source ? *source : 0;
}
