//go:build ignore

/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/* This is bench.c without the lookup retry of exact_table.h. The stress test must fail with it to be meaningful. */
#define MAX_LOOKUP_ATTEMPTS 1
#include "shield.c"
#include "bench.h"
