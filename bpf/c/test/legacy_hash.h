/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This test-only file has the tables of the first version, which were hash maps with 24-byte entries. They serve as a
 * baseline for benchmarks, and let tests check that pins of that version are migrated.
 */
#pragma once
#include "packet.h"

#define NO_EXPIRY (~0ULL)

struct entry {
	__u64 until;	/* expiry in ns of CLOCK_BOOTTIME, or NO_EXPIRY */
	__u64 drops;	/* packets that this entry dropped; the agent only reads and copies the count */
	__u8 scope;	/* a SCOPE_* constant */
	__u8 pad[7];
};
_Static_assert(sizeof(struct entry) == 24, "struct entry is a pinned format");

/* LPM trie keys start with the prefix length. Addresses are in network order. */
struct cidr_v4_key {
	__u32 bits;
	__u32 addr;
};
_Static_assert(sizeof(struct cidr_v4_key) == 8, "struct cidr_v4_key is a pinned format");

struct cidr_v6_key {
	__u32 bits;
	__u32 addr[4];
};
_Static_assert(sizeof(struct cidr_v6_key) == 20, "struct cidr_v6_key is a pinned format");

/* struct state_value is the single record of state that the agent passes to the running program. */
struct state_value {
	__u32 cidrs_v4;	/* number of CIDRs; 0 skips the trie, where a miss costs several hash lookups */
	__u32 cidrs_v6;
	__s64 clock;	/* wall minus boot time, in ns, when the entries were written; used only by the agent */
	__u32 moves;	/* incremented while a moving entry is in both tables; see exact_table.h */
	__u32 pad;
};
_Static_assert(sizeof(struct state_value) == 24, "struct state_value is a pinned format");

/*
 * The exact tables are not preallocated. An empty table for a million sources then costs nothing, and elements are
 * freed by RCU, so a program never sees an element being reused while it reads it. The agent overrides the default
 * max_entries.
 */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 1 << 20);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u32);
	__type(value, struct entry);
} exact_v4 SEC(".maps");

/* The key is the upper 64 bits of the address, in network order. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 1 << 20);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u64);
	__type(value, struct entry);
} exact_v6 SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(max_entries, 1 << 18);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct cidr_v4_key);
	__type(value, struct entry);
} cidr_v4 SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(max_entries, 1 << 18);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct cidr_v6_key);
	__type(value, struct entry);
} cidr_v6 SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct state_value);
} state SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, MAX_REASONS);
	__type(key, enum reason);
	__type(value, __u64);
} counters SEC(".maps");

static __always_inline int is_expired(const struct entry *e)
{
	return e->until != NO_EXPIRY && bpf_ktime_get_boot_ns() >= e->until;
}

static __always_inline enum reason count_drop(struct entry *e, enum reason reason)
{
	/* The add is atomic, because several CPUs hit one entry at once and a plain ++ loses a tenth of the counts. */
	__sync_fetch_and_add((__u32 *)&e->drops, 1); /* 32 bits for alignment; see count_cidr_drop in blocklist.h */
	return reason;
}

/* evaluate_exact_entry returns UNDECIDED if there is no entry, and PASS_EXPIRED if the entry has expired. */
static __always_inline enum reason evaluate_exact_entry(struct entry *e, __u8 scope)
{
	if (!e)
		return UNDECIDED;
	if (is_expired(e))
		return PASS_EXPIRED;
	/* Pass: the source is blocked only for other ports, and a wider block does not override that. */
	if (!scope_covers(e->scope, scope))
		return PASS_OUT_OF_SCOPE;
	/* Drop: the source itself is blocked. */
	return count_drop(e, DROP_EXACT);
}

static __always_inline enum reason evaluate_cidr_entry(struct entry *e, __u8 scope, enum reason fallback)
{
	if (!e)
		return fallback;
	/* Pass: the entry is an allowlist exception to a wider block. Its expiry is not checked. */
	if (!e->scope)
		return PASS_HOLE;
	/* Pass: the block has expired, but the agent has not removed it yet or is not running. */
	if (is_expired(e))
		return PASS_EXPIRED;
	/* Pass: the block applies to other ports. */
	if (!scope_covers(e->scope, scope))
		return PASS_OUT_OF_SCOPE;
	/* Drop: the longest CIDR that contains the source is blocked. */
	return count_drop(e, DROP_CIDR);
}

static __always_inline enum reason lookup_blocklist_ipv4(struct packet *p, struct state_value *st, __u8 scope)
{
	struct cidr_v4_key key = {.bits = 32, .addr = p->src[0]};
	enum reason reason = evaluate_exact_entry(bpf_map_lookup_elem(&exact_v4, &key.addr), scope);

	if (reason != UNDECIDED && reason != PASS_EXPIRED)
		return reason;
	/* The packet passes unless a CIDR entry matches. */
	if (reason == UNDECIDED)
		reason = PASS_NOT_BLOCKED;
	if (!st->cidrs_v4)
		return reason;
	return evaluate_cidr_entry(bpf_map_lookup_elem(&cidr_v4, &key), scope, reason);
}

static __always_inline enum reason lookup_blocklist_ipv6(struct packet *p, struct state_value *st, __u8 scope)
{
	struct cidr_v6_key key = {.bits = 128, .addr = {p->src[0], p->src[1], p->src[2], p->src[3]}};
	/* Load two halves, because 64-bit packet loads are unaligned. Little endian keeps the byte order. */
	__u64 net = (__u64)p->src[1] << 32 | p->src[0];
	enum reason reason = evaluate_exact_entry(bpf_map_lookup_elem(&exact_v6, &net), scope);

	if (reason != UNDECIDED && reason != PASS_EXPIRED)
		return reason;
	/* The packet passes unless a CIDR entry matches. */
	if (reason == UNDECIDED)
		reason = PASS_NOT_BLOCKED;
	if (!st->cidrs_v6)
		return reason;
	return evaluate_cidr_entry(bpf_map_lookup_elem(&cidr_v6, &key), scope, reason);
}

#define MAX_LOOKUP_ATTEMPTS 3

static __always_inline enum reason lookup_blocklist(struct packet *p, __u8 scope)
{
	enum reason reason = PASS_NOT_BLOCKED;
	__u32 zero = 0;
	struct state_value *st = bpf_map_lookup_elem(&state, &zero);

	/* An array lookup with a valid index cannot fail, but the verifier requires the check. */
	if (!st)
		return PASS_NOT_BLOCKED;
	/*
	 * Only /64 blocks move between tables. An IPv4 address stays in one table or becomes an exception, which
	 * passes.
	 */
	if (!p->ipv6)
		return lookup_blocklist_ipv4(p, st, scope);
	for (int i = 0; i < MAX_LOOKUP_ATTEMPTS; i++) {
		__u32 moves = *(volatile __u32 *)&st->moves;

		reason = lookup_blocklist_ipv6(p, st, scope);
		/* Stop if either table matched or, as is usual, if no entry moved during the lookup. */
		if (reason == DROP_EXACT || reason == DROP_CIDR || moves == *(volatile __u32 *)&st->moves)
			break;
	}
	return reason;
}
