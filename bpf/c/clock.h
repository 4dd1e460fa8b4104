/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This file implements the clock for block expiry, which is based on jiffies. Reading jiffies is a single load, whereas
 * the finer clocks cost as much as the whole blocklist lookup.
 *
 *	now = (jiffies - jiffies at boot) >> shift, plus skew
 *
 * One unit is between half a second and a second, depending on HZ. BPF programs cannot read HZ, so the agent measures
 * it with mxshield_clock and sets base and shift before it loads the other programs. Jiffies start at 2^32 - 300 * HZ,
 * so that their low half wraps five minutes after boot, and base removes that offset. Jiffies stop during suspend, but
 * blocks must keep aging, so the agent detects a suspend (ClockStepped) and rewrites all expiry times.
 *
 * An expiry has 29 bits, which covers 8.5 years of uptime at the shortest unit. It is rounded up to the next unit, so a
 * block never expires early, and expires at most one unit and one jiffy late.
 */
#pragma once
#include "maps.h"

struct clock {
	__u64 base;	/* jiffies at boot */
	__u32 shift;
	__u32 pad;
};
_Static_assert(sizeof(struct clock) == 16, "struct clock is written by the agent");

volatile const struct clock clock;

static __always_inline __u64 clock_now(void)
{
	return ((bpf_jiffies64() - clock.base) >> clock.shift) + state.skew;
}

static __always_inline int is_expired(__u32 until, __u64 now)
{
	__u32 time = until >> TIME_SHIFT;

	return unlikely(now >= time) && time != TIME_NO_EXPIRY;
}
