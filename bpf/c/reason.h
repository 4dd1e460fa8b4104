/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/* This file defines the reasons to pass or drop a packet, and the port scopes of blocks. */
#pragma once
#include "uapi.h"

/*
 * enum reason records why a packet passed or was dropped. Every packet is counted under exactly one reason. Go, JSON
 * and metrics use the same names in lower case. Only append to this list: the pinned counters keep their indexes across
 * upgrades.
 */
enum reason {
	PASS_NOT_IP = 0,	/* not an IP packet: ARP, LLDP, a third VLAN tag, etc. */
	PASS_MALFORMED = 1,	/* invalid IP version or header length; the network stack discards the packet */
	PASS_TRUNCATED = 2,	/* packet ends before the TCP ports */
	PASS_NOT_TCP = 3,	/* IP protocol other than TCP */
	PASS_FRAGMENT = 4,	/* IP fragment other than the first */
	PASS_OTHER_PORT = 5,	/* TCP to a port that is not protected */
	PASS_NOT_BLOCKED = 6,	/* protected port, source in no table */
	PASS_EXPIRED = 7,	/* the matching entry has expired */
	PASS_OUT_OF_SCOPE = 8,	/* the matching entry does not cover this port */
	PASS_HOLE = 9,		/* the matching entry is an exception to a wider block */
	PASS_EXT_HEADERS = 10,	/* ports hidden behind IPv6 extension headers, source not blocked */
	DROP_EXACT = 11,	/* blocked address (IPv4) or /64 (IPv6) */
	DROP_CIDR = 12,		/* source is inside a blocked CIDR */
	DROP_EXT_HEADERS = 13,	/* ports hidden behind IPv6 extension headers, source blocked */
	PASS_EXEMPT = 14,	/* protected port, but the destination address is exempt */
	DROP_LIMITED_SOURCE = 15, /* SYN exceeds the per-source rate limit */
	DROP_LIMITED_TOTAL = 16, /* SYN exceeds the total rate limit */
	DROP_HELD = 17,		/* first SYN of a new source, dropped once while the agent checks the source */
	DROP_STRANGER = 18,	/* SYN that admission control rejects, or data of a session that it is closing */
	PASS_ANSWERED = 19,	/* packet of a blocked source that is redirected to the agent's SMTP responder */
	REASONS = 20,
};

static __always_inline int is_drop_reason(enum reason reason)
{
	return reason == DROP_EXACT || reason == DROP_CIDR || reason == DROP_EXT_HEADERS ||
	       reason == DROP_LIMITED_SOURCE || reason == DROP_LIMITED_TOTAL || reason == DROP_HELD ||
	       reason == DROP_STRANGER;
}

/* MAX_REASONS leaves spare counters, so that an upgrade with new reasons can reuse the pinned map. */
#define MAX_REASONS 64
_Static_assert(REASONS <= MAX_REASONS, "the counters map is too small");

/*
 * A scope selects the groups of protected ports that an entry blocks. Each scope includes the previous one and adds a
 * group. The last one adds the mailbox ports (IMAP, POP3, ManageSieve). Scope 0 marks an exception to a wider block.
 * The scope of a port is the lowest scope that blocks it.
 */
enum {
	SCOPE_MX = 1,
	SCOPE_SUBMISSION = 2,
	SCOPE_ALL = 3,
};

/* scope_covers reports whether an entry whose scope is in the low bits of bits blocks a port of the given scope. */
static __always_inline int scope_covers(__u32 bits, __u8 scope)
{
	return (bits & SCOPE_ALL) >= scope;
}
