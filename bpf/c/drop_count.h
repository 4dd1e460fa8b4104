/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This file counts the packets that a blocklist entry drops.
 *
 * An entry's counter shares a cache line with its key. A NIC spreads one source's packets over all CPUs, so a write for
 * each packet would take that line from all other CPUs. A CPU that drops more than EXACT_DROPS packets of an entry in a
 * clock unit therefore collects further ones in a tally of its own, and adds them DROP_STEP at a time.
 *
 * In each unit, a tally belongs to the entry whose packet comes first, which is usually the busiest. The tallies
 * fill one cache line. A flood from many sources needs none, and more of them would cause it more mispredictions.
 *
 * The rest of a tally is added in a later unit if the entry keeps the tally, and is otherwise lost. The counter can thus
 * miss less than DROP_STEP packets for each CPU and unit with more than EXACT_DROPS. The counters by reason are exact.
 */
#pragma once
#include "clock.h"

#define EXACT_DROPS 4096
#define DROP_STEP 256
#define TALLY_BITS 3

struct tally {
	__u32 owner;	/* the low half of the address of an entry's counter */
	__u16 counted;	/* packets that were added singly in this unit */
	__u8 pending;	/* packets that are not added yet */
	__u8 time;	/* the clock unit, modulo 2^8 */
};
_Static_assert(DROP_STEP == 1 << 8, "a step is due when tally.pending wraps around");

struct tallies {
	struct tally slots[1 << TALLY_BITS];
};

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct tallies);
} tallies SEC(".maps");

/* counter_id returns the low half of an address. The verifier permits a 32-bit move of a pointer, but no shift. */
static __always_inline __u32 counter_id(const __u32 *drops)
{
	__u32 id;

	asm("%0 = %1" : "=w"(id) : "w"((__u32)(long)drops));
	return id;
}

/* tally_drop records a packet in this CPU's tally. It returns the number that must be added to the counter now. */
static __always_inline __u32 tally_drop(const __u32 *drops, __u8 now)
{
	__u32 zero = 0, id = counter_id(drops), due;
	struct tallies *all = bpf_map_lookup_elem(&tallies, &zero);
	struct tally *t;

	if (unlikely(!all))
		return 1;
	t = &all->slots[id * 0x9e3779b1U >> (32 - TALLY_BITS)];

	if (unlikely(t->time != now)) {
		due = t->owner == id ? t->pending + 1 : 1;
		*t = (struct tally){.owner = id, .time = now};
		return due;
	}
	if (t->owner != id)
		return 1;
	if (unlikely(t->counted < EXACT_DROPS)) {
		t->counted++;
		return 1;
	}
	return likely(++t->pending) ? 0 : DROP_STEP;
}

/* count_entry_drop counts a packet in the counter of an entry. It returns the number that it has added. */
static __always_inline __u32 count_entry_drop(__u32 *drops, __u64 now)
{
	__u32 due = *(volatile __u32 *)drops < EXACT_DROPS ? 1 : tally_drop(drops, now);

	if (due)
		__sync_fetch_and_add(drops, due);
	return due;
}
