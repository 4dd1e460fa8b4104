/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This file implements the CIDR index, which finds the longest matching prefix without the LPM tries. A trie lookup
 * follows one pointer for each branch on its path, and with 100,000 prefixes most of them are cache misses.
 *
 * The tries remain the authoritative copy of the CIDR entries. The agent builds the index from them when it starts, and
 * writes each change to both.
 *
 * The prefix lengths are divided into classes of four, such as /22 to /25. The shortest prefixes of a class are called
 * blocks. A prefix is stored in a hash table at the hash of its block, and its key tells in which eighths of the block
 * it is the longest match of its class. One cache line therefore answers for a whole class. A lookup has three steps,
 * of which the first two use tables that are small enough for the L2 cache:
 *
 * 1. A bitmap tells whether any prefix overlaps the source's region. Nearly all unblocked sources stop here.
 * 2. A byte tells which classes the prefixes in a larger region have.
 * 3. For each of those classes, the longest first, the hash table is searched. The first match decides, and its slot
 *    counts the drop.
 *
 * An IPv4 region is a range of addresses. An IPv6 region is a hash of the upper 29 bits.
 *
 * A second bit in the bitmap tells whether the region has an entry in the exact table. If not, that table and its Bloom
 * filter are skipped, which offsets much of the cost of a large bitmap. The agent sets and clears this bit together
 * with the bits of the Bloom filter.
 *
 * The hash table uses linear probing, and a search ends at a line with an unused slot. A slot never gets another
 * prefix: a delete only takes away its eighths, and the agent builds a new table when too many slots are used. The
 * agent writes "until" before the key, and the key before the bits that lead to it. A delete leaves those bits set, so
 * they may be stale, but are never missing.
 *
 * When an eighth passes from one prefix to another, the agent gives it to the new one, increments handovers, and takes
 * it from the old one. A search can miss both, but then sees that handovers has changed; compare moves in
 * exact_table.h.
 *
 * The trie then decides. It also decides if a search finds only full lines, or if the region is marked with
 * SEARCH_TRIE. That mark stands for prefixes without a class or a slot, and for those that mxshieldctl has changed
 * without the agent.
 */
#pragma once
#include "drop_count.h"
#include "exact_table.h"

/*
 * Of an IPv6 address, only the upper 48 bits are used. Class c holds the prefixes with 4c - 1 to 4c + 2 host bits. The
 * seven classes therefore hold IPv4 prefixes from /6 to /32, and IPv6 prefixes from /22 to /48.
 */
#define CIDR_CLASSES 7
#define SEARCH_TRIE (1 << CIDR_CLASSES)
#define REGION_HAS_CIDR 1
#define REGION_HAS_EXACT 2
#define MAX_PREFETCH_SHIFT 15	/* with a smaller bitmap, the whole index fits into the L2 cache */
#define MAX_CIDR_LINES 4	/* number of lines that are searched for one class */

/*
 * A block is identified by CIDR_BLOCK_IPV4 if that applies, its network bits, a 1, and a 0 for each host bit. A key is
 * that identifier shifted left by CIDR_KEY_SHIFT. Its lowest byte has a bit for each eighth in which the prefix is the
 * longest match, and the four bits in between tell the agent which of the block's 15 prefixes it is.
 */
#define CIDR_BLOCK_IPV4 (1ULL << 50)
#define CIDR_KEY_SHIFT 12

/* evaluate_cidr_word returns the reason for the "until" word of the longest prefix that contains the source. */
static __always_inline enum reason evaluate_cidr_word(__u32 until, __u8 scope, __u64 now)
{
	/* Pass: the entry is an allowlist exception to a wider block. Its expiry is not checked. */
	if (!(until & SCOPE_ALL))
		return PASS_HOLE;
	/* Pass: the block has expired, but the agent has not removed it yet or is not running. */
	if (is_expired(until, now))
		return PASS_EXPIRED;
	/* Pass: the block applies to other ports. */
	if (!scope_covers(until, scope))
		return PASS_OUT_OF_SCOPE;
	return DROP_CIDR;
}

/* cidr_block returns the identifier of the block that contains source, in the class with the number shift / 4. */
static __always_inline __u64 cidr_block(__u64 source, __u64 shift)
{
	return ((source >> shift & ~7ULL) | 4) << shift;
}

static __always_inline __u32 cidr_first_line(__u64 block)
{
	return first_line(hash_key((const struct seeds *)&cidr_index.seeds, block), cidr_index.lines);
}

/*
 * prefetch_cidr_line loads the first line for a class, so that this cache miss overlaps with that for the byte of
 * classes instead of following it.
 */
static __always_inline void prefetch_cidr_line(__u64 source, __u32 class)
{
	__u32 index = cidr_first_line(cidr_block(source, 4 * class));
	struct line_v6 *line = bpf_map_lookup_elem(&cidr_hash, &index);

	if (line)
		(void)*(volatile __u64 *)line->key;
}

/*
 * matching_slots returns a bit for each slot of a line whose key has the bits of want, among those that mask selects.
 * It is branchless, as select_slot_v4 is. Keys are below 2^63.
 */
static __always_inline __u64 matching_slots(struct line_v6 *line, __u64 mask, __u64 want)
{
	__u64 slots = 0;

#pragma clang loop unroll(full)
	for (int i = 0; i < SLOTS_V6; i++) {
		__u64 equal = (((*(volatile __u64 *)&line->key[i] & mask) ^ want) - 1) >> 63;

		barrier_var(equal);
		slots |= equal << i;
	}
	return slots;
}

/* evaluate_cidr_slots returns the reason for the first of the given slots of a line, and counts a drop. */
static __always_inline enum reason evaluate_cidr_slots(struct line_v6 *line, __u64 slots, __u8 scope)
{
	/* The constant holds the position of the lowest set bit of each 4-bit number, in two bits each. */
	__u32 slot = 0x12131210 >> 2 * slots & (SLOTS_V6 - 1);
	__u32 until = *(volatile __u32 *)&line->until[slot];
	__u64 now = clock_now();
	enum reason reason;

	if (!until)
		return UNDECIDED;	/* the prefix has just been deleted */
	reason = evaluate_cidr_word(until, scope, now);
	if (reason == DROP_CIDR)
		count_entry_drop(&line->drops[slot], now);
	return reason;
}

/*
 * search_cidr_classes searches the given classes for a source, which has the format of a block's identifier. It returns
 * PASS_NOT_BLOCKED if no prefix contains the source, and UNDECIDED if the trie must be searched. It is not inlined, so
 * that the verifier checks it only once. Inlining it saves a tenth of the cost of a drop, but more than doubles the
 * verifier's work on Linux 6.12.
 */
__noinline __u32 search_cidr_classes(__u64 source, __u32 classes, __u32 scope)
{
	__u64 handovers = cidr_index.handovers;

	if (classes & SEARCH_TRIE)
		return UNDECIDED;
#pragma clang loop unroll(disable)
	for (int i = 0; classes && i < CIDR_CLASSES; i++) {
		__u64 class = classes & -classes;
		/* The constant holds c for the seven values of 2^c * 0x17 & 0xe0, a de Bruijn sequence. */
		__u64 shift = (0x56374210 >> (class * 0x17 >> 3 & 0x1c) & 7) * 4;
		__u64 block = cidr_block(source, shift), eighth = 1ULL << (source >> shift & 7);
		__u64 mask = ~0ULL << CIDR_KEY_SHIFT | eighth, want = block << CIDR_KEY_SHIFT | eighth;
		__u32 start = cidr_first_line(block);

#pragma clang loop unroll(disable)
		for (__u32 n = 0;; n++) {
			__u32 index = start + n;
			struct line_v6 *line = bpf_map_lookup_elem(&cidr_hash, &index);
			__u64 slots;

			if (!line || n == MAX_CIDR_LINES)
				return UNDECIDED;
			slots = matching_slots(line, mask, want);
			if (slots)
				return evaluate_cidr_slots(line, slots, scope);
			if (!*(volatile __u64 *)&line->key[SLOTS_V6 - 1])
				break;
		}
		if (handovers != cidr_index.handovers)
			return UNDECIDED;
		classes ^= class;
	}
	return PASS_NOT_BLOCKED;
}

/* region_v4 returns the number whose upper bits select the regions of an IPv4 address, which is in network order. */
static __always_inline __u32 region_v4(__u32 src)
{
	return __builtin_bswap32(src);
}

static __always_inline __u32 region_v6(const __u32 *src)
{
	return (__builtin_bswap32(src[0]) >> 3) * 0x9e3779b1U;
}

/* region_has reports whether the bitmap has the bit REGION_HAS_CIDR or REGION_HAS_EXACT for a region. */
static __always_inline int region_has(volatile struct cidr_regions *regions, __u32 region, __u32 bit)
{
	__u32 n = region >> cidr_index.shift;

	return regions->bitmap[n / 4 % sizeof(regions->bitmap)] >> n % 4 * 2 & bit;
}

static __always_inline __u32 region_classes(volatile struct cidr_regions *regions, __u32 region)
{
	return regions->classes[region >> (32 - CIDR_CLASSES_BITS)];
}

/*
 * lookup_cidr_index returns what search_cidr_classes does. It reads the bitmap after the exact table was searched,
 * because a CIDR entry may have replaced an exact entry in the meantime.
 */
static __always_inline enum reason lookup_cidr_index(__u64 source, __u32 region, volatile struct cidr_regions *regions,
						     __u8 scope)
{
	__u32 classes;

	if (!region_has(regions, region, REGION_HAS_CIDR))
		return PASS_NOT_BLOCKED;
	classes = region_classes(regions, region);
	/* Most IPv4 networks in feeds are in the class of /22 to /25, and many IPv6 networks are /32s. */
	if (cidr_index.shift < MAX_PREFETCH_SHIFT)
		prefetch_cidr_line(source, source & CIDR_BLOCK_IPV4 ? 2 : 4);
	return search_cidr_classes(source, classes, scope);
}

static __always_inline enum reason lookup_cidr_index_v4(__u32 src, __u8 scope)
{
	return lookup_cidr_index(CIDR_BLOCK_IPV4 | (__u64)__builtin_bswap32(src) << 1, region_v4(src), &cidr_index.v4, scope);
}

static __always_inline enum reason lookup_cidr_index_v6(const __u32 *src, __u8 scope)
{
	__u64 net = __builtin_bswap64((__u64)src[1] << 32 | src[0]);

	return lookup_cidr_index(net >> 16 << 1, region_v6(src), &cidr_index.v6, scope);
}
