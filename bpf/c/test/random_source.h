/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This file generates a different pseudorandom source address for each packet, for tests and benchmarks. The blocked
 * sources are permute_source(0) to permute_source(n - 1). The function is a bijection, so all other inputs yield
 * unblocked sources.
 */
#pragma once
#include "uapi.h"

__u32 bench_run SEC(".data");

/* permute_source maps an index to an address. Each step is invertible, so no two inputs have the same output. */
static __always_inline __u32 permute_source(__u32 x)
{
	x ^= x >> 16;
	x *= 0x7feb352d;
	x ^= x >> 15;
	x *= 0x846ca68b;
	x ^= x >> 16;
	return x;
}

/* random_below returns the next pseudorandom number below n. */
static __always_inline __u32 random_below(__u64 n)
{
	return permute_source(bench_run++) * n >> 32;
}
