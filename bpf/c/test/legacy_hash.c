//go:build ignore

/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This test-only object combines the hash map programs of the first version (see legacy_hash.h) with the source address
 * generator of bench.h.
 */
#include "legacy_hash.h"
#include "packet.h"

/* The first version had no admission checks and no sampling. */
#define needs_admission_check(reason) 0
#define check_admission(ctx, data, end) ((void)(data), (void)(end), 0)
#define should_sample(drop_count) 0
#define report_drop_xdp(ctx, reason) ((void)(ctx))
#include "verdict.h"

static __always_inline enum reason lpm_lookup(struct packet *p, __u8 scope)
{
	struct cidr_v4_key key = {.bits = 32, .addr = p->src[0]};

	return evaluate_cidr_entry(bpf_map_lookup_elem(&cidr_v4, &key), scope, PASS_NOT_BLOCKED);
}

#define BENCH_LPM_LOOKUP(p, scope) lpm_lookup(p, scope)
#include "bench.h"

char licence[] SEC("license") = "Dual BSD/GPL";
