/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This file drops the usual packet of a packet flood, whose source is in an exact table. For most packets it reads one
 * word of the dense set or one line of the table, and writes only this CPU's total.
 *
 * It never passes a packet. Whatever it does not drop takes the plain path of blocklist.h, so it needs no retries, no
 * Bloom filter and no CIDR index.
 *
 * For other sources it only adds work. packet_flood.h therefore turns it on only in a flood whose drops are mostly from
 * exact entries. The first packet after the flood turns it off.
 */
#pragma once
#include "dense_set.h"
#include "responder.h"

/* COUNTED_DROP is no final reason. It stands for a DROP_EXACT that is already counted, and is not sampled. */
#define COUNTED_DROP (UNDECIDED + 1)
_Static_assert(DROP_STEP_BITS <= SAMPLE_BITS, "every sampled packet must be one that is counted for its entry");

/* guess_in_line_v6 is find_in_line_v6 without unpredictable branches. It may miss an entry. */
static __always_inline __u32 guess_in_line_v6(__u32 index, __u64 net, __u32 **drops)
{
	volatile struct line_v6 *line = bpf_map_lookup_elem(&exact_v6, &index);
	__u64 found = 0;
	__u32 until;

	if (unlikely(!line))
		return 0;
#pragma clang loop unroll(full)
	for (int i = 1; i < SLOTS_V6; i++) {
		__u64 diff = line->key[i] ^ net;
		__u64 equal = (diff - 1) & ~diff; /* negative only if diff is 0 */

		barrier_var(equal);
		found |= (__s64)equal >> 63 & i;
	}
	barrier_var(found); /* keeps the next check, without which Linux 5.10 does not know the bounds */
	if (unlikely(found >= SLOTS_V6 || line->key[found] != net))
		return 0;

	until = line->until[found];
	if (unlikely(line->key[found] != net || line->until[found] != until))
		return 0;
	*drops = (__u32 *)&line->drops[found];
	return until;
}

static __always_inline __u32 guess_in_line(const int ipv6, __u32 index, __u64 key, __u32 **drops)
{
	return ipv6 ? guess_in_line_v6(index, key, drops) : find_in_line_v4(index, key, 0, drops);
}

/* guess_entry returns the "until" word of a packet's source, or 0. It may miss an entry. */
static __always_inline __u32 guess_entry(const struct packet *p, __u32 **drops)
{
	__u64 key = (__u64)p->src[1] << 32 | p->src[0];
	__u64 h = hash_key(p->ipv6 ? &state.v6 : &state.v4, key);
	__u32 lines = p->ipv6 ? state.lines_v6 : state.lines_v4;
	__u32 until = guess_in_line(p->ipv6, first_line(h, lines), key, drops);

	return likely(until) ? until : guess_in_line(p->ipv6, second_line(h, lines), key, drops);
}

/* count_in_total counts a packet, unless it is the one in DROP_STEP that also counts for its entry. */
static __always_inline int count_in_total(void)
{
	__u32 reason = DROP_EXACT;
	__u64 *total = bpf_map_lookup_elem(&counters, &reason);

	if (unlikely(!total))
		return 0;
	if (unlikely(is_one_in(*total + 1, DROP_STEP_BITS)))
		return 0;
	++*total;
	return 1;
}

/* fast_drop returns COUNTED_DROP or DROP_EXACT, or UNDECIDED if the plain path must decide. */
static __always_inline enum reason fast_drop(const struct packet *p, __u8 scope)
{
	__u32 until, *drops = 0;
	__u64 now;

	if (unlikely(!admission.use_fast_drop || p->ports_hidden || needs_redirect_check(DROP_EXACT, read_mark(p))))
		return UNDECIDED;

	now = clock_now();
	if (unlikely(!is_packet_flood(now))) {
		admission.use_fast_drop = 0;
		return UNDECIDED;
	}

	if (!p->ipv6 && likely(scope == SCOPE_MX)) {
		if (likely(now < find_in_dense_set(p->src[0]))) {
			if (likely(count_in_total()))
				return COUNTED_DROP;
		} else if (dense_set_has_room(p->src[0], now)) {
			/* The source is probably not in the table, which the Bloom filter finds out faster. */
			return UNDECIDED;
		}
	}

	until = guess_entry(p, &drops);
	if (unlikely(!drops || !scope_covers(until, scope) || is_expired(until, now)))
		return UNDECIDED;
	if (count_in_total())
		return COUNTED_DROP;
	__sync_fetch_and_add(drops, DROP_STEP);
	return DROP_EXACT;
}
