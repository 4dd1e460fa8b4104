package sessions

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// destroyGroups lists the netlink multicast groups that report destroyed TCP sockets: SKNLGRP_INET_TCP_DESTROY and
// SKNLGRP_INET6_TCP_DESTROY in linux/sock_diag.h, available since Linux 4.3.
var destroyGroups = []int{1, 3}

// watchPollTimeout bounds how long WatchEnded takes to notice a canceled context or a new container.
const watchPollTimeout = 200 * time.Millisecond

// WatchEnded calls f for each connection to the ports that ends, until ctx is canceled. It may call f concurrently. The
// kernel drops notifications if f is slow, so some connections may be missed.
func (set *Set) WatchEnded(parent context.Context, ports []uint16, f func(id ID, peer netip.Addr)) error {
	ctx, fail := context.WithCancelCause(parent)
	defer fail(nil)
	watch := func(m Container) {
		if err := m.watchEnded(ctx, ports, f); err != nil && !errors.Is(err, errNamespaceClosed) {
			fail(err)
		}
	}
	var watchers sync.WaitGroup
	watchers.Go(func() {
		for watched := map[*Namespace]bool{nil: true}; ctx.Err() == nil; {
			for _, m := range set.members(true) {
				if !watched[m.Namespace] {
					watched[m.Namespace] = true
					watchers.Go(func() { watch(m) })
				}
			}
			select {
			case <-ctx.Done():
			case <-time.After(watchPollTimeout):
			}
		}
	})
	watch(Container{}) // the local namespace is that of the calling thread
	watchers.Wait()
	if parent.Err() != nil {
		return nil
	}
	return context.Cause(ctx)
}

// watchEnded implements WatchEnded for one namespace.
func (m *Container) watchEnded(ctx context.Context, ports []uint16, f func(id ID, peer netip.Addr)) error {
	c, err := m.dial()
	if err != nil {
		return err
	}
	defer c.close()
	buf := make([]byte, 16<<10)
	defer c.unsubscribe(buf)
	for _, group := range destroyGroups {
		if err := unix.SetsockoptInt(c.fd, unix.SOL_NETLINK, unix.NETLINK_ADD_MEMBERSHIP, group); err != nil {
			return fmt.Errorf("cannot subscribe to connection close events: %w", err)
		}
	}
	if err := c.setTimeout(watchPollTimeout); err != nil {
		return err
	}
	ports = m.innerPorts(ports)
	var s socket
	for ctx.Err() == nil && !m.isClosed() {
		n, _, err := unix.Recvfrom(c.fd, buf, 0)
		switch {
		case errors.Is(err, unix.EINTR), errors.Is(err, unix.EAGAIN), errors.Is(err, unix.ENOBUFS):
			continue
		case err != nil:
			return fmt.Errorf("cannot read connection close events: %w", err)
		}
		if n >= unix.SizeofNlMsghdr && s.parse(buf[unix.SizeofNlMsghdr:n]) && slices.Contains(ports, s.local.Port()) {
			f(s.id, s.remote.Addr())
		}
	}
	return nil
}

// unsubscribe ends the notifications and discards those that are queued, so that the socket can serve requests again.
func (c *diagConn) unsubscribe(buf []byte) {
	for _, group := range destroyGroups {
		_ = unix.SetsockoptInt(c.fd, unix.SOL_NETLINK, unix.NETLINK_DROP_MEMBERSHIP, group)
	}
	for {
		if _, _, err := unix.Recvfrom(c.fd, buf, unix.MSG_DONTWAIT); err != nil && !errors.Is(err, unix.ENOBUFS) {
			break
		}
	}
	_ = c.setTimeout(responseTimeout)
}
