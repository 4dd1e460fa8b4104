/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This file reads the bitmap in which the agent marks the entries of trials.h and responder.h. The source address
 * selects a word, and the source port a bit. An offer sets the whole word. The hash needs no seed, because an attacker
 * gains no more from a collision than from sending on a marked connection: its packets are dropped more slowly.
 *
 * An unmarked packet cannot pass a block. It can only be a SYN that the agent wants to know of, so only a limited number
 * of such packets is examined per second.
 */
#pragma once
#include "rate_limit.h"

volatile const struct rate trial_check_budget; /* rate limit for unmarked packets that are examined */

/* read_mark returns a word for is_marked. They are separate so that the main path need not keep the packet's fields. */
static __always_inline __u64 read_mark(const struct packet *p)
{
	__u32 index = (p->src[0] ^ p->src[1]) * 0x9e3779b1U >> (32 - MARK_WORD_BITS);

	return shift_right(*(volatile __u64 *)&admission.trial_marks[index], p->src_port >> 8);
}

/* is_marked reports whether a connection may be admitted or drained, or its address may have an offer. */
static __always_inline int is_marked(__u64 mark)
{
	return mark & 1;
}

/* take_unmarked_check reports whether the rate limit allows another unmarked packet to be examined, and counts it. */
static __always_inline int take_unmarked_check(__u64 now)
{
	__u64 scaled = now << RATE_SHIFT;

	if (bucket_is_empty(&admission.trial_checks, &trial_check_budget, scaled)) {
		if (admission.next_trial_check <= now)
			admission.next_trial_check = now + 1;
		return 0;
	}
	consume_token(&admission.trial_checks, &trial_check_budget, scaled);
	return 1;
}
