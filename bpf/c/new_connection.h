/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This file applies admission control, rate limits and the first-SYN delay to packets that the blocklist lets pass.
 *
 * Only a SYN without ACK opens a connection. Other packets belong to a session that was already admitted and pass unless
 * flood control is closing it. Allowlisted sources are not checked. A packet whose ports are hidden by too many
 * extension headers could be a SYN to a mail port, so it is treated as one. No real session uses such packets, and they
 * would otherwise bypass the checks.
 *
 * If the features are disabled, the verifier removes this code, because new_connections is a constant. If they are
 * enabled, the packet is parsed a second time. That avoids carrying flags and addresses through the main path, which
 * would slow down all packets.
 */
#pragma once
#include "syn_delay.h"
#include "flood_admission.h"
#include "trials.h"

/* new_connections is 1 if a rate limit or the first-SYN delay is enabled. */
volatile const __u32 new_connections;

/* needs_admission_check reports whether a packet that passes for this reason must be checked as a new connection. */
static __always_inline int needs_admission_check(enum reason reason)
{
	_Static_assert(PASS_EXPIRED == PASS_NOT_BLOCKED + 1 && PASS_OUT_OF_SCOPE == PASS_NOT_BLOCKED + 2 &&
		       PASS_HOLE == PASS_NOT_BLOCKED + 3 && PASS_EXT_HEADERS == PASS_NOT_BLOCKED + 4,
		       "these reasons must be consecutive");
	return reason >= PASS_NOT_BLOCKED && reason <= PASS_EXT_HEADERS && (new_connections || admission_control_active());
}

/* check_admission_parsed returns the reason to drop a packet whose TCP flags are parsed, or 0 if it passes. */
static __always_inline enum reason check_admission_parsed(void *ctx, const struct packet *p)
{
	struct source key = {};
	__u64 now = admission_jiffies();
	enum reason limited;
	__u8 scope;

	/* The packet does not open a connection. It passes, unless the agent is closing its connection. */
	if (!p->ports_hidden && (p->flags & (TCP_SYN | TCP_ACK)) != TCP_SYN)
		return is_drained_data(p, now) ? DROP_STRANGER : 0;
	/* Pass: allowlisted sources are never limited or delayed. */
	if (is_allowed(p))
		return 0;
	key.ipv6 = p->ipv6;
	key.net[0] = p->src[0];
	key.net[1] = p->src[1]; /* 0 for IPv4 */
	scope = p->ports_hidden ? SCOPE_MX : port_scope(p->dst_port);
	/* Drop: admission control rejects this unknown client. This check is first, as it consumes no tokens. */
	if (should_drop_unknown_client(ctx, p, &key, scope, now))
		return DROP_STRANGER;
	limited = check_rate_limits(&key, now);
	if (limited)
		return limited;
	/*
	 * Drop: the source is new and will retransmit in a second. Submission ports are not delayed, because users log
	 * in from residential addresses, which DNSBLs list.
	 */
	if (hold_for.time && scope == SCOPE_MX && should_hold_syn(&key, p, now))
		return DROP_HELD;
	/* Pass: the blocklist's verdict is final. */
	return 0;
}

/* check_admission parses the packet again, including the TCP flags, and calls check_admission_parsed. */
static __always_inline enum reason check_admission(void *ctx, void *data, void *end)
{
	struct packet p = {};

	/* Parsing cannot fail here, because the same packet was just parsed successfully. */
	if (parse_packet_with_flags(data, end, &p) != UNDECIDED)
		return 0;
	return check_admission_parsed(ctx, &p);
}
