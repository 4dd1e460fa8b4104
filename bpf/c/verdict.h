/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This file computes the verdict for a packet. The including file provides lookup_blocklist() and its maps, so that
 * tests can substitute their own implementation.
 */
#pragma once
#include "ports.h"
#include "exempt.h"
#include "packet.h"

/*
 * evaluate_packet turns the parser's result into the final reason. It checks, in order, the protected ports, the exempt
 * destinations, the exact table and the CIDR table. A packet that matches no entry passes.
 */
static __always_inline enum reason evaluate_packet(enum reason reason, struct packet *p)
{
	__u8 scope = SCOPE_MX;

	if (reason != UNDECIDED)
		return reason;
	/* A packet with unreadable ports is dropped only if its source is blocked for any port; see packet.h. */
	if (!p->ports_hidden) {
		scope = port_scope(p->dst_port);
		/*
		 * Pass: the port is not protected. maybe_protected() has already filtered out nearly all such traffic.
		 */
		if (!scope)
			return PASS_OTHER_PORT;
	}
	/* Pass: the config exempts this destination address from protection. */
	if (is_exempt_destination(p))
		return PASS_EXEMPT;
	reason = hide_from_verifier(lookup_blocklist(p, scope), p->src[0]);
	if (p->ports_hidden)
		return reason == DROP_EXACT || reason == DROP_CIDR ? DROP_EXT_HEADERS : PASS_EXT_HEADERS;
	return reason;
}

/* parse_and_evaluate parses the Ethernet, IP and TCP headers and returns the reason to pass or drop the packet. */
static __always_inline enum reason parse_and_evaluate(void *data, void *end, struct packet *p)
{
	return evaluate_packet(parse_packet(data, end, p), p);
}

/*
 * count_packet increments this CPU's counter for reason. It returns 0 if the packet passes, and the new counter value
 * if the packet is dropped.
 */
static __always_inline __u64 count_packet(enum reason reason)
{
	__u64 *n = bpf_map_lookup_elem(&counters, &reason), drop_count = 1;

	if (n)
		drop_count = ++*n;
	return is_drop_reason(reason) ? drop_count : 0;
}
