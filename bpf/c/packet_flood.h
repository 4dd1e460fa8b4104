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

#define MAX_EXACT_LEAD 8

/*
 * choose_drop_path makes the short path follow the majority of the sampled drops. exact_lead rises with those from exact
 * entries and falls with the others. The path changes only at the limits, so a minority of the packets has no effect.
 */
static __always_inline void choose_drop_path(enum reason reason, __u64 now)
{
	__u32 is_exact = reason == DROP_EXACT;
	int lead = admission.exact_lead + (is_exact ? 1 : -1);

	if (lead >= 0 && lead <= MAX_EXACT_LEAD)
		admission.exact_lead = lead;
	else if (is_packet_flood(now) && admission.use_fast_drop != is_exact)
		admission.use_fast_drop = is_exact;
}

/* detect_packet_flood is called for each sample of sample.h. It writes nothing that already has the right value. */
static __always_inline void detect_packet_flood(enum reason reason)
{
	__u32 now = clock_now(), until = now + 2;

	choose_drop_path(reason, now);
	if (reason != DROP_EXACT && reason != DROP_CIDR && reason != DROP_EXT_HEADERS)
		return;

	if (admission.sample_time != now) {
		admission.sample_time = now;
		admission.sample_count = 0;
	}
	if (admission.packet_flood_until != until && ++admission.sample_count >= FLOOD_SAMPLES)
		admission.packet_flood_until = until;
}
