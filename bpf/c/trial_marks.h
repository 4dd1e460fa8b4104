/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This file reads the bitmap in which the agent marks the entries of trials.h. The source address selects a word, and
 * the source port a bit. An offer sets the whole word. The hash needs no seed, because an attacker gains no more from a
 * collision than from sending on a marked connection: its packets are dropped more slowly.
 */
#pragma once
#include "admission.h"

/* read_mark returns a word for is_marked. They are separate so that the main path need not keep the packet's fields. */
static __always_inline __u64 read_mark(const struct packet *p)
{
	__u32 index = (p->src[0] ^ p->src[1]) * 0x9e3779b1U >> (32 - MARK_WORD_BITS);

	return shift_right(*(volatile __u64 *)&admission.trial_marks[index], p->src_port >> 8);
}

/* is_marked reports whether a connection may be admitted or drained, or its address may have an offer. */
static __always_inline int is_marked(__u64 mark)
{
	return mark & 1;
}
