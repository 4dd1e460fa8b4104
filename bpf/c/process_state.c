//go:build ignore

/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This program tells whether a process is blocked on a TCP connection. It is never attached; the agent runs it with a
 * request in place of a packet.
 *
 * TCP's statistics look the same whether the server is processing a command or waiting for the rest of it. The socket's
 * wait queue tells these apart, because a process is in that queue only while it waits for the socket:
 *
 * - poll and select add a struct poll_table_entry, which points back to the queue and holds the awaited events
 *   (__pollwait in fs/select.c). Its private field is the call's struct poll_wqueues, which counts the files. A process
 *   that waits for several may be a relay, such as stunnel or Courier's couriertls. It waits for the client also while
 *   the server behind it is busy, so that means nothing.
 * - A blocking read or write adds an entry whose private field is the task (sk_wait_data in net/core/sock.c).
 * - epoll adds the only kind of entry whose private field is null (ep_ptable_queue_proc in fs/eventpoll.c). It stays
 *   while the server is busy, so it means nothing.
 *
 * The queue is read without its lock, so a result can be wrong if the process wakes at that moment. The agent adds up
 * many samples.
 */
#include "socket.h"

char licence[] SEC("license") = "Dual BSD/GPL";

enum process_state { PROCESS_UNKNOWN, PROCESS_BUSY, PROCESS_WAITING };

struct request {
	__u8 pad[16];	/* the kernel interprets the start of a packet as an Ethernet header */
	__u64 netns;	/* ID of the socket's network namespace, or -1 for the current one */
	__u32 size;	/* size of the tuple's IPv4 or IPv6 variant */
	struct tuple tuple;
};
_Static_assert(sizeof(struct request) == 64, "struct request is written by the agent");

/* struct offsets holds the positions of kernel fields, from the kernel's BTF. */
struct offsets {
	__s64 queue;	/* of sk_wq in struct sock */
	__s64 head;	/* of the list head in struct wait_queue_head, with which struct socket_wq starts */
	__s64 task;	/* of wait_queue_entry.private; this and the following are relative to the entry's list node */
	__s64 events;	/* of poll_table_entry.key */
	__s64 address;	/* of poll_table_entry.wait_address */
	__s64 files;	/* of inline_index in struct poll_wqueues */
};

volatile const struct offsets offsets;

enum { POLLIN = 1, POLLOUT = 4, TCP_LISTEN = 10, BPF_SOCK_STATE = 72 /* offset of state in struct bpf_sock */ };

static long (*const bpf_probe_read_kernel)(void *to, __u32 size, __u64 from) = (void *)113;

/* read_word returns the word at a kernel address, or 0 if it cannot be read. */
static __always_inline __u64 read_word(__u64 address)
{
	__u64 word = 0;

	bpf_probe_read_kernel(&word, sizeof(word), address);
	return word;
}

static __always_inline enum process_state inspect_queue(__u64 queue)
{
	__u64 head = queue + offsets.head, node = read_word(head), waiter;

	if (!queue || !node)
		return PROCESS_UNKNOWN;
	if (node == head)
		return PROCESS_BUSY;
	waiter = read_word(node + offsets.task);
	if (!waiter)
		return PROCESS_UNKNOWN;
	if (read_word(node + offsets.address) != queue)
		return PROCESS_WAITING;

	/* During a delay in an ACL, Exim polls the socket only to notice a disconnect. */
	if (!(read_word(node + offsets.events) & (POLLIN | POLLOUT)))
		return PROCESS_BUSY;
	return (__u32)read_word(waiter + offsets.files) == 1 ? PROCESS_WAITING : PROCESS_UNKNOWN;
}

SEC("tc")
int mxshield_process(struct __sk_buff *skb)
{
	struct request *r = (void *)(long)skb->data;
	struct tuple t;
	__u64 queue = 0;
	void *sock, *tcp;

	if ((void *)(r + 1) > (void *)(long)skb->data_end)
		return PROCESS_UNKNOWN;
	t = r->tuple;
	if (r->size == sizeof(t.v4))
		sock = bpf_skc_lookup_tcp(skb, &t, sizeof(t.v4), r->netns, 0);
	else
		sock = bpf_skc_lookup_tcp(skb, &t, sizeof(t.v6), r->netns, 0);
	if (!sock)
		return PROCESS_UNKNOWN;
	/* If the connection does not exist, the lookup finds the listening socket. */
	if (*(__u32 *)(sock + BPF_SOCK_STATE) != TCP_LISTEN) {
		tcp = bpf_skc_to_tcp_sock(sock);
		if (tcp)
			queue = read_word((__u64)tcp + offsets.queue);
	}
	release_sock(sock);
	return inspect_queue(queue);
}
