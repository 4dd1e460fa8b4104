/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This file limits the rate of new connections, in SYNs per second, both per source and in total.
 *
 * Each limit is a token bucket stored in one word (GCRA, the "virtual scheduling" algorithm of ITU-T I.371). The word
 * is the time at which the bucket will be full again. Each packet advances it by one token interval. If the word is
 * further ahead of the clock than the burst allows, the packet exceeds the limit and the word is unchanged. After an
 * idle period the word is in the past, which means that the bucket is full.
 *
 *	burst n, interval e:  pass if word - now <= (n - 1) * e, then word = max(word, now) + e
 *
 * On one CPU the limit is exact: n packets at once, then one per interval. CPUs share the word without a lock and use
 * only what Linux 5.10 offers, an atomic add without a result. Between one CPU's check and its add, every other CPU can
 * pass one packet. Those packets are still added to the word, so the rate is correct, and a burst can be longer by the
 * number of CPUs. Only the step from the past to the present is a plain store. It can overwrite simultaneous adds, once
 * per idle period.
 *
 * The total limit is one bucket for all CPUs. Per-CPU shares would be wrong whenever the NIC loads its queues unevenly.
 * The shared bucket is cheap when it matters: during a flood it is empty, so CPUs only read it, which they can do in
 * parallel, and it is written at most at the configured rate. The total limit is checked first, so that a flood from
 * spoofed sources never touches the per-source map. A packet that exceeds its per-source limit consumes no token of the
 * total.
 *
 * The per-source map is an LRU of fixed size. If more sources than it holds arrive within seconds, some restart with a
 * full bucket; the total limit handles such spoofed floods. The agent never reads this map, and its contents never
 * cause a block. Time is in jiffies, shifted left so that rates above one packet per jiffy can be represented.
 */
#pragma once
#include "admission.h"

#define RATE_SHIFT 20

volatile const struct rate limit_source, limit_total;

struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 1);
	__type(key, struct source);
	__type(value, __u64);
} buckets SEC(".maps");

static __always_inline int bucket_is_empty(const __u64 *bucket, const volatile struct rate *rate, __u64 now)
{
	__u64 full = *(const volatile __u64 *)bucket;

	return full > now && full - now > rate->ahead;
}

static __always_inline void consume_token(__u64 *bucket, const volatile struct rate *rate, __u64 now)
{
	if (*(volatile __u64 *)bucket < now)
		*(volatile __u64 *)bucket = now + rate->each;
	else
		__sync_fetch_and_add(bucket, rate->each);
}

/* check_rate_limits returns the reason to drop a SYN, or 0 if it is within the limits. */
static __always_inline enum reason check_rate_limits(const struct source *key, __u64 jiffies)
{
	__u64 now = jiffies << RATE_SHIFT;

	/* Drop: the total limit is exceeded. */
	if (limit_total.each && bucket_is_empty(&admission.total, &limit_total, now))
		return DROP_LIMITED_TOTAL;
	if (limit_source.each) {
		__u64 *bucket = bpf_map_lookup_elem(&buckets, key);

		if (!bucket) {
			__u64 first = now + limit_source.each;

			/* If the update fails, the source's next SYN finds a full bucket again. */
			bpf_map_update_elem(&buckets, key, &first, BPF_ANY);
		} else {
			/* Drop: the per-source limit is exceeded. */
			if (bucket_is_empty(bucket, &limit_source, now))
				return DROP_LIMITED_SOURCE;
			consume_token(bucket, &limit_source, now);
		}
	}
	if (limit_total.each)
		consume_token(&admission.total, &limit_total, now);
	return 0;
}
