/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This file maps a destination port to its group of protected ports.
 *
 * The ports are constants of the program (.rodata, frozen before loading) rather than a map, so the verifier knows them
 * and removes the code for unused slots. The host's other traffic leaves after a single bit test, regardless of the
 * number of ports: maybe_protected() runs as soon as the port has been read. Each protected port causes false positives
 * for one port in 64, and those are checked against the list. Changing the ports requires a new program. Links are
 * updated in place, so protection is not interrupted.
 */
#pragma once
#include "reason.h"

#define MAX_PORTS 16

struct port {
	__u16 port;	/* port number, in network order */
	__u8 scope;	/* SCOPE_* constant of the port's group; 0 terminates the list */
	__u8 pad;
};
_Static_assert(sizeof(struct port) == 4, "struct port is written by the agent");

volatile const struct port ports[MAX_PORTS];
volatile const __u64 port_bits; /* bitmap with the port_bit() of each protected port */

/* port_bit returns the low six bits of the port number. Few busy ports share them with 25, 465 or 587. */
static __always_inline __u32 port_bit(__u16 port)
{
	return port >> 8 & 63;
}

/* maybe_protected returns false only if the port is certainly not protected. */
static __always_inline int maybe_protected(__u16 port)
{
	return port_bits >> port_bit(port) & 1;
}

/* port_scope returns the scope of a destination port, or 0 if the port is not protected. */
static __always_inline __u8 port_scope(__u16 port)
{
#pragma clang loop unroll(full)
	for (int i = 0; i < MAX_PORTS; i++) {
		__u8 scope = ports[i].scope;

		if (!scope)
			break;
		if (likely(ports[i].port == port))
			return scope;
	}
	return 0;
}
