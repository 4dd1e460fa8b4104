/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * The connections of blocked sources that the agent has invited; see answer.h. Shared by the programs that drop packets and
 * by the one that hands connections to the agent.
 *
 * Only the agent makes entries. A table of fixed size forgets the oldest: then a connection ends early, or a source hears
 * twice in an hour why it is blocked.
 */
#pragma once
#include "admission.h"

struct visit {
	__u64 until;	/* jiffies until which the connection from port may go on */
	__u64 quiet;	/* jiffies until which the agent wants to hear nothing of this source */
	__u16 port;	/* of the source, network order */
	__u16 steered;	/* the port again, once the connection was handed to the agent */
	__u32 chance;	/* 1: the connection goes to the mail server. If port is 0, it is the next one that the source opens */
};
_Static_assert(sizeof(struct visit) == 24, "struct visit is written by the agent");

struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 1);
	__type(key, struct source);
	__type(value, struct visit);
} visits SEC(".maps");
