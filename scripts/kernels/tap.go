//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"runtime"
	"strconv"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// This file gives the virtual machine (the guest) a virtio NIC that is connected to a tap device, as at a hosting
// provider. A tap device supports offloads, so it can pass large, unsegmented TCP packets to the guest. QEMU's hubs,
// which connect the other NICs, cannot. A test in the guest downloads data from an HTTP server at the other end.

const (
	tapNICMAC     = "52:54:00:00:ff:01"
	tapGuestAddr  = "198.19.0.2/24"
	tapServerIP   = "198.19.0.1"
	tapServerAddr = tapServerIP + ":80"
)

// tapNICArgs returns the arguments that add a virtio NIC on the tap device that QEMU inherits as descriptor fd.
func tapNICArgs(fd int) []string {
	return []string{
		"-netdev", fmt.Sprintf("tap,id=tap,fd=%d", fd),
		"-device", "virtio-net-pci,netdev=tap,romfile=,mac=" + tapNICMAC,
	}
}

// A tapServer is the other end of the tap device, in a network namespace of its own. It answers these requests:
//
//	GET /data?size=N  returns the first N bytes of tapData
//	GET /offloads     turns on the offloads that the guest has turned off, like a hypervisor that ignores the guest
//	GET /checksums    does the same only for checksum offload
type tapServer struct {
	tap  *os.File
	http http.Server
}

// tapData returns an endless stream that is the same for each caller.
func tapData() io.Reader { return rand.NewChaCha8([32]byte{}) }

// startTapServer creates the namespace and the tap device, and serves requests until close is called.
func startTapServer() (*tapServer, error) {
	s := &tapServer{}
	var listener net.Listener
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread leaves the namespace by exiting
		var err error
		listener, err = s.listenInNewNamespace()
		done <- err
	}()
	if err := <-done; err != nil {
		s.close()
		return nil, fmt.Errorf("create a tap device: %w", err)
	}

	// Get the descriptor now, because File.Fd can switch it to blocking mode, which must not happen while QEMU uses it.
	fd := int(s.tap.Fd())
	routes := http.NewServeMux()
	routes.HandleFunc("GET /data", func(w http.ResponseWriter, r *http.Request) {
		size, _ := strconv.ParseInt(r.FormValue("size"), 10, 64)
		_, _ = io.CopyN(w, tapData(), size) // the guest notices missing data
	})
	turnOn := func(offloads int) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) {
			if err := unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, offloads); err != nil {
				http.Error(w, err.Error(), http.StatusInternalServerError)
			}
		}
	}
	routes.Handle("GET /offloads", turnOn(unix.TUN_F_CSUM|unix.TUN_F_TSO4))
	routes.Handle("GET /checksums", turnOn(unix.TUN_F_CSUM))

	s.http.Handler = routes
	go func() { _ = s.http.Serve(listener) }() // ends with close
	return s, nil
}

// listenInNewNamespace moves the calling thread into a new network namespace, creates s.tap there, and listens on it.
func (s *tapServer) listenInNewNamespace() (_ net.Listener, err error) {
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		return nil, err
	}
	s.tap, err = createTap()
	if err != nil {
		return nil, err
	}

	config := net.ListenConfig{KeepAlive: -1} // connections must outlast a guest that loses the probes
	return config.Listen(context.Background(), "tcp4", tapServerAddr)
}

// createTap creates a tap device with the address tapServerIP, in the namespace of the calling thread.
func createTap() (*os.File, error) {
	tap := &netlink.Tuntap{
		LinkAttrs:  netlink.LinkAttrs{Name: "tap0"},
		Mode:       netlink.TUNTAP_MODE_TAP,
		Flags:      netlink.TUNTAP_NO_PI | netlink.TUNTAP_VNET_HDR,
		Queues:     1,
		NonPersist: true,
	}
	if err := netlink.LinkAdd(tap); err != nil {
		return nil, err
	}

	addr, err := netlink.ParseAddr(tapServerIP + "/24")
	if err == nil {
		err = errors.Join(netlink.AddrAdd(tap, addr), netlink.LinkSetUp(tap))
	}
	return tap.Fds[0], err
}

// close removes the device and its namespace.
func (s *tapServer) close() {
	_ = s.http.Close()
	_ = s.tap.Close()
}
