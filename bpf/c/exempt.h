/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This file checks whether a packet is addressed to a local address that is exempt from protection, on all ports or on
 * one.
 *
 * Like the ports, the addresses are constants of the program rather than a map. A host has few of them, and the
 * verifier removes the code for unused slots, so an empty list costs nothing. Changing the addresses requires a new
 * program, which replaces the old one in the links. Nothing is pinned, so no stale data or old layout can remain.
 *
 * The check follows the port check, so other traffic is not slowed down. It costs about one comparison per configured
 * prefix (four for IPv6). The list is searched linearly, so its length is limited, and a long list should be replaced
 * with a CIDR.
 */
#pragma once
#include "packet.h"

#define MAX_EXEMPTS 16 /* limit per address family */

/* All fields are in network order, and addr has no bits set outside mask. Port 0 stands for all ports. */
struct exempt_v4 {
	__u32 addr;
	__u32 mask;
	__u16 port;
	__u16 pad;
};
_Static_assert(sizeof(struct exempt_v4) == 12, "struct exempt_v4 is written by the agent");

struct exempt_v6 {
	__u32 addr[4];
	__u32 mask[4];
	__u16 port;
	__u16 pad;
};
_Static_assert(sizeof(struct exempt_v6) == 36, "struct exempt_v6 is written by the agent");

volatile const __u32 exempts_v4, exempts_v6; /* number of entries in use */
volatile const struct exempt_v4 exempt_v4[MAX_EXEMPTS];
volatile const struct exempt_v6 exempt_v6[MAX_EXEMPTS];

static __always_inline int is_exempt_port(const struct packet *p, __u16 port)
{
	return !port || port == p->dst_port;
}

static __always_inline int is_exempt_destination(const struct packet *p)
{
	if (!p->ipv6) {
#pragma clang loop unroll(full)
		for (__u32 i = 0; i < MAX_EXEMPTS; i++) {
			if (i >= exempts_v4)
				break;
			if ((p->dst[0] & exempt_v4[i].mask) == exempt_v4[i].addr && is_exempt_port(p, exempt_v4[i].port))
				return 1;
		}
		return 0;
	}
#pragma clang loop unroll(full)
	for (__u32 i = 0; i < MAX_EXEMPTS; i++) {
		__u32 mismatch = 0;

		if (i >= exempts_v6)
			break;
#pragma clang loop unroll(full)
		for (int word = 0; word < 4; word++)
			mismatch |= (p->dst[word] & exempt_v6[i].mask[word]) ^ exempt_v6[i].addr[word];
		if (!mismatch && is_exempt_port(p, exempt_v6[i].port))
			return 1;
	}
	return 0;
}
