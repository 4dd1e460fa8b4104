//go:build linux

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/mxshield/mxshield/agent/control"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// With native XDP, virtio_net drops the frames that use a receive offload, so it turns the offloads off.
// If a hypervisor keeps sending such frames, the agent must leave native XDP and warn.
func TestVirtioWithOffloads(t *testing.T) {
	p := newPrograms(t)
	nic := setUpTapNIC(t)
	p.startAgent(fmt.Sprintf("interfaces: [%s]", nic.Attrs().Name), nil)
	defer p.mustCtl("off") // frees the NIC for other tests
	p.mustCtl("block", tapServerIP)

	status := func() (s control.Status) {
		must(t, json.Unmarshal(p.mustCtl("--output", "json", "status"), &s))
		return s
	}
	isNative := func() bool {
		all := status().Interfaces
		return len(all) == 1 && all[0].Mode == "native"
	}
	hasLossWarning := func() bool {
		return slices.ContainsFunc(status().Warnings, func(w string) bool {
			return strings.Contains(w, "the driver dropped packets")
		})
	}

	// One download lasts through several attaches and detaches.
	const mebibyte = 1 << 20
	body, err := get(t.Context(), fmt.Sprint("/data?size=", 1<<30))
	must(t, err)
	defer body.Close()
	want := tapData()
	for _, command := range []string{"off", "on", "off", "on"} {
		ctl := p.ctl(command)
		must(t, ctl.Start())
		exited := make(chan error, 1)
		go func() { exited <- ctl.Wait() }()
		// Keep reading while the command runs.
		for len(exited) == 0 {
			must(t, compareData(body, want, 64<<10))
		}
		must(t, <-exited)

		before := receiveStats(t, nic)
		must(t, compareData(body, want, 16*mebibyte)) // more than the socket buffers hold
		after := receiveStats(t, nic)
		frameSize := (after.RxBytes - before.RxBytes) / (after.RxPackets - before.RxPackets)
		t.Logf("%s: %d bytes a frame, %d frames dropped so far", command, frameSize, after.RxDropped)

		isOn := command == "on"
		isCoalesced := frameSize > 2000 // more than fits into the MTU
		if isCoalesced == isOn {
			t.Errorf("%s: frames have %d bytes, want coalesced ones only without the filter", command, frameSize)
		}
		if got := isNative(); got != isOn {
			t.Errorf("%s: native XDP is attached: %t, want %t", command, got, isOn)
		}
		if got := isPort25Dropped(); got != isOn {
			t.Errorf("%s: packets of the blocked server are dropped: %t, want %t", command, got, isOn)
		}
	}

	body.Close()
	if hasLossWarning() {
		t.Errorf("status warns about lost packets, want no warning: %q", status().Warnings)
	}

	// The hypervisor will now send frames that the driver drops. The server is on the hypervisor, so even its
	// handshakes will lack their checksum, and the connections must be opened first.
	dialer := net.Dialer{KeepAlive: -1} // the responses to probes would be lost
	connections := make([]net.Conn, 180)
	for i := range connections {
		connections[i], err = dialer.Dial("tcp4", tapServerAddr)
		must(t, err)
		defer connections[i].Close()
	}
	_ = download(t.Context(), "/offloads", 0, 5*time.Second) // the response is lost

	// Request data on one connection after another, until the agent notices the dropped frames.
	for ; isNative(); connections = connections[1:] {
		if len(connections) == 0 {
			t.Fatalf("native XDP is still attached after %d dropped frames, want tc", receiveStats(t, nic).RxDropped)
		}
		_, err := fmt.Fprintf(connections[0], "GET /data?size=%d HTTP/1.0\r\n\r\n", mebibyte)
		must(t, err)
		time.Sleep(2 * time.Second)
	}

	eventually(t, "status warns about the lost packets", hasLossWarning)
	if err := download(t.Context(), fmt.Sprint("/data?size=", mebibyte), mebibyte, time.Minute); err != nil {
		t.Errorf("download after the agent has left native XDP: %v", err)
	}
	if !isPort25Dropped() {
		t.Error("packets of the blocked server pass after the agent has left native XDP, want them dropped")
	}
}

// If a hypervisor keeps only checksum offload, no connection succeeds, but older kernels count no drop in the driver.
func TestVirtioWithChecksumOffload(t *testing.T) {
	p := newPrograms(t)
	nic := setUpTapNIC(t)
	p.startAgent(fmt.Sprintf("interfaces: [%s]", nic.Attrs().Name), nil)
	defer p.mustCtl("off")
	p.mustCtl("on")                                           // returns when the filter is attached
	_ = download(t.Context(), "/checksums", 0, 5*time.Second) // the response is lost

	deadline := time.Now().Add(6 * time.Minute)
	for download(t.Context(), "/data?size=100", 100, 2*time.Second) != nil {
		if time.Now().After(deadline) {
			t.Fatal("connections still fail, want the agent to leave native XDP")
		}
	}

	t.Logf("the driver has dropped %d frames", receiveStats(t, nic).RxDropped)
	eventually(t, "status warns about the lost packets", func() bool {
		return bytes.Contains(p.mustCtl("--output", "json", "status"), []byte("the driver dropped packets"))
	})
}

// setUpTapNIC gives the NIC on the tap device its address until the test ends.
func setUpTapNIC(t *testing.T) netlink.Link {
	links, err := netlink.LinkList()
	must(t, err)
	i := slices.IndexFunc(links, func(l netlink.Link) bool { return l.Attrs().HardwareAddr.String() == tapNICMAC })
	if i < 0 {
		t.Fatalf("there is no NIC with the address %s", tapNICMAC)
	}

	addr, err := netlink.ParseAddr(tapGuestAddr)
	must(t, err)
	must(t, netlink.AddrAdd(links[i], addr))
	must(t, netlink.LinkSetUp(links[i]))
	t.Cleanup(func() { must(t, netlink.AddrDel(links[i], addr)) })
	return links[i]
}

func receiveStats(t *testing.T, nic netlink.Link) *netlink.LinkStatistics {
	current, err := netlink.LinkByIndex(nic.Attrs().Index)
	must(t, err)
	return current.Attrs().Statistics
}

// isPort25Dropped connects to the server from port 25, so that the server's response is addressed to a protected port.
func isPort25Dropped() bool {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{Port: 25}, Timeout: 5 * time.Second}
	conn, err := dialer.Dial("tcp4", tapServerAddr)
	if err != nil {
		return os.IsTimeout(err)
	}

	_ = conn.(*net.TCPConn).SetLinger(0) // frees the port at once
	conn.Close()
	return false
}

// get requests a path from the server on the hypervisor, and returns the response body.
func get(ctx context.Context, path string) (io.ReadCloser, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+tapServerAddr+path, nil)
	if err != nil {
		return nil, err
	}
	request.Close = true

	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	return response.Body, nil
}

// download requests a path, and checks the first size bytes of the response.
func download(ctx context.Context, path string, size int, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	body, err := get(ctx, path)
	if err != nil {
		return err
	}
	defer body.Close()
	return compareData(body, tapData(), size)
}

// compareData reads size bytes from both streams, and returns an error if they differ.
func compareData(got, want io.Reader, size int) error {
	gotData := make([]byte, size)
	wantData := make([]byte, size)
	if _, err := io.ReadFull(got, gotData); err != nil {
		return err
	}

	_, _ = io.ReadFull(want, wantData) // the stream is endless
	if !bytes.Equal(gotData, wantData) {
		return fmt.Errorf("the %d bytes received differ from those sent", size)
	}
	return nil
}
