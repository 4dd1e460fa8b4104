/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This file declares the small part of the kernel ABI and of the wire formats that the programs use.
 *
 * Including linux/bpf.h and libbpf would make the object depend on the headers of the build host. The same source would
 * then produce different objects on different distributions, and the committed object could not be verified by
 * rebuilding it. Everything here is stable ABI (offsets, helper IDs, map types) or defined by an RFC, so the copies
 * cannot become outdated.
 */
#pragma once

typedef unsigned char __u8;
typedef unsigned short __u16;
typedef unsigned int __u32;
typedef unsigned long long __u64;
typedef signed long long __s64;

#define SEC(name) __attribute__((section(name), used))
#define __always_inline inline __attribute__((always_inline))
#define __noinline __attribute__((noinline))
#define __uint(name, val) int(*name)[val]
#define __type(name, val) typeof(val) *name
#define __array(name, val) typeof(val) *name[]

/* likely and unlikely tell the compiler which branch to place so that it needs no jump. */
#define likely(x) __builtin_expect(!!(x), 1)
#define unlikely(x) __builtin_expect(!!(x), 0)

/* barrier_var makes the compiler treat v as opaque and discard what it knows about its value. */
#define barrier_var(v) asm volatile("" : "+r"(v))

/* barrier stops the compiler from moving memory accesses across it. */
#define barrier() asm volatile("" ::: "memory")

/*
 * hide_from_verifier returns v unchanged, but makes the verifier lose track of its value. unknown is any value that the
 * verifier cannot determine. The verifier would otherwise explore the following code once for each known value of v.
 */
static __always_inline __u32 hide_from_verifier(__u64 v, __u64 unknown)
{
	asm volatile("%0 ^= %1\n%0 ^= %1" : "+r"(v) : "r"(unknown));
	return v;
}

/* BE16 converts to and from network order. The object is built only for little-endian hosts (-target bpfel). */
#define BE16(x) ((__u16)__builtin_bswap16(x))

/* The kernel rewrites each access to a context struct by its offset, so only offsets and widths matter. */
struct xdp_md {
	__u32 data;
	__u32 data_end;
	__u32 data_meta;
	__u32 ingress_ifindex;
	__u32 rx_queue_index;
	__u32 egress_ifindex;
};

struct __sk_buff {
	__u32 len;
	__u32 pkt_type;
	__u32 mark;
	__u32 queue_mapping;
	__u32 protocol;
	__u32 vlan_present;
	__u32 vlan_tci;
	__u32 vlan_proto;
	__u32 priority;
	__u32 ingress_ifindex;
	__u32 ifindex;
	__u32 tc_index;
	__u32 cb[5];
	__u32 hash;
	__u32 tc_classid;
	__u32 data;
	__u32 data_end;
};
_Static_assert(__builtin_offsetof(struct __sk_buff, data) == 76, "__sk_buff.data is at 76");
_Static_assert(__builtin_offsetof(struct __sk_buff, data_end) == 80, "__sk_buff.data_end is at 80");

struct bpf_sk_lookup {
	__u64 sk;
	__u32 family;
	__u32 protocol;
	__u32 remote_ip4;	/* the addresses and remote_port are in network order */
	__u32 remote_ip6[4];
	__u16 remote_port;	/* before Linux 5.18, a __u32 that starts with the same bytes */
	__u16 pad;
	__u32 local_ip4;
	__u32 local_ip6[4];
	__u32 local_port;	/* unlike remote_port, in host order */
};
_Static_assert(__builtin_offsetof(struct bpf_sk_lookup, remote_port) == 36, "bpf_sk_lookup.remote_port is at 36");
_Static_assert(__builtin_offsetof(struct bpf_sk_lookup, local_port) == 60, "bpf_sk_lookup.local_port is at 60");

/* These are the verdict codes. TCX_NEXT continues with the hook's next program, or with the stack after the last. */
enum { XDP_DROP = 1, XDP_PASS = 2 };
enum { TCX_NEXT = -1, TCX_DROP = 2 };
enum { SK_DROP = 0, SK_PASS = 1 };

enum { AF_INET6 = 10 };

/* These are the map types and flags of linux/bpf.h. */
enum {
	BPF_MAP_TYPE_HASH = 1,
	BPF_MAP_TYPE_ARRAY = 2,
	BPF_MAP_TYPE_PERCPU_ARRAY = 6,
	BPF_MAP_TYPE_LRU_HASH = 9,
	BPF_MAP_TYPE_LPM_TRIE = 11,
	BPF_MAP_TYPE_ARRAY_OF_MAPS = 12,
	BPF_MAP_TYPE_SOCKMAP = 15,
	BPF_MAP_TYPE_RINGBUF = 27,
};
enum { BPF_F_NO_PREALLOC = 1, BPF_F_MMAPABLE = 1 << 10 };
enum { BPF_ANY = 0 };
enum { BPF_RB_NO_WAKEUP = 1 };
enum { BPF_HDR_START_NET = 1 };

/*
 * Helpers are declared by ID. The newest one in this list that the filter needs is bpf_ringbuf_output (Linux 5.8). Only
 * tests use bpf_ktime_get_boot_ns (5.8), and bpf_xdp_load_bytes (5.18) is called only if multi_buffer is set.
 */
static void *(*const bpf_map_lookup_elem)(void *map, const void *key) = (void *)1;
static long (*const bpf_map_update_elem)(void *map, const void *key, const void *value, __u64 flags) = (void *)2;
static long (*const bpf_map_delete_elem)(void *map, const void *key) = (void *)3;
static __u64 (*const bpf_ktime_get_ns)(void) = (void *)5;
static long (*const bpf_skb_pull_data)(struct __sk_buff *skb, __u32 len) = (void *)39;
static long (*const bpf_skb_load_bytes_relative)(const void *skb, __u32 at, void *to, __u32 len, __u32 start) = (void *)68;
static long (*const bpf_sk_release)(void *sk) = (void *)86;
static __u64 (*const bpf_jiffies64)(void) = (void *)118;
static long (*const bpf_sk_assign)(void *ctx, void *sk, __u64 flags) = (void *)124;
static __u64 (*const bpf_ktime_get_boot_ns)(void) = (void *)125;
static long (*const bpf_ringbuf_output)(void *ring, void *data, __u64 size, __u64 flags) = (void *)130;
static long (*const bpf_xdp_load_bytes)(struct xdp_md *ctx, __u32 at, void *to, __u32 len) = (void *)189;

/* In the wire formats, multi-byte fields stay in network order. Constants are converted at compile time instead. */
enum {
	ETH_P_IP_BE = BE16(0x0800),
	ETH_P_IPV6_BE = BE16(0x86dd),
	ETH_P_8021Q_BE = BE16(0x8100),
	ETH_P_8021AD_BE = BE16(0x88a8),
	ETH_P_QINQ_OLD_BE = BE16(0x9100),
};

enum {
	NEXT_HOP_BY_HOP = 0,
	NEXT_TCP = 6,
	NEXT_ROUTING = 43,
	NEXT_FRAGMENT = 44,
	NEXT_AUTH = 51,
	NEXT_DEST_OPTS = 60,
};

struct ethhdr {
	__u8 dst[6];
	__u8 src[6];
	__u16 proto;
};
_Static_assert(sizeof(struct ethhdr) == 14, "Ethernet header");

struct vlanhdr {
	__u16 tci;
	__u16 proto; /* EtherType of the payload after the tag */
};
_Static_assert(sizeof(struct vlanhdr) == 4, "VLAN tag");

struct ipv4hdr {
	__u8 version_ihl;
	__u8 tos;
	__u16 len;
	__u16 id;
	__u16 frag_off;
	__u8 ttl;
	__u8 proto;
	__u16 check;
	__u32 src;
	__u32 dst;
};
_Static_assert(sizeof(struct ipv4hdr) == 20, "IPv4 header without options");

struct ipv6hdr {
	__u8 version_class;
	__u8 class_flow[3];
	__u16 len;
	__u8 next;
	__u8 hops;
	__u32 src[4];
	__u32 dst[4];
};
_Static_assert(sizeof(struct ipv6hdr) == 40, "IPv6 header");

struct exthdr {
	__u8 next;
	__u8 len;
	__u16 frag_off; /* valid only in a fragment header */
	__u32 more;
};
_Static_assert(sizeof(struct exthdr) == 8, "an extension header has at least 8 bytes (RFC 8200, RFC 4302: 12)");

enum { TCP_DATA_OFFSET = 12, TCP_FLAGS = 13 /* byte offsets in the header */, TCP_SYN = 0x02, TCP_ACK = 0x10 };

struct tcpports {
	__u16 src;
	__u16 dst;
};
_Static_assert(sizeof(struct tcpports) == 4, "TCP ports");
