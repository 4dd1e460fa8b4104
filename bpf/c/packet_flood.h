/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This file detects a packet flood from blocked sources. In such a flood, the programs estimate the drops of each entry
 * (drop_count.h) and try a short path (fast_drop.h). Neither changes a verdict, so races between CPUs are harmless.
 *
 * A packet flood is unrelated to the flood mode of flood_admission.h, and its detection does not need the agent.
 */
#pragma once
#include "admission.h"

/* A flood begins with this many samples in a clock unit, about 65,000 drops, and lasts through the next unit. */
#define FLOOD_SAMPLES 64

static __always_inline int is_packet_flood(__u64 now)
{
	return now < admission.packet_flood_until;
}

/* detect_packet_flood is called for each sample of sample.h. It writes nothing that already has the right value. */
static __always_inline void detect_packet_flood(enum reason reason)
{
	__u32 now = clock_now(), until = now + 2;

	if (reason != DROP_EXACT && reason != DROP_CIDR && reason != DROP_EXT_HEADERS)
		return;

	if (admission.sample_time != now) {
		admission.sample_time = now;
		admission.sample_count = 0;
	}
	if (admission.packet_flood_until != until && ++admission.sample_count >= FLOOD_SAMPLES)
		admission.packet_flood_until = until;

	if (reason == DROP_EXACT && is_packet_flood(now) && !admission.use_fast_drop)
		admission.use_fast_drop = 1;
}
