//go:build linux

package main

import (
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"runtime"
	"slices"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/lab"
)

// printFilterRate prints how fast the host's filter drops the SYNs of a blocked address. The figure depends on the
// machine, so it is not one of the demo's checks.
func (h *mailHost) printFilterRate(source netip.Addr) {
	rate, err := h.filterRate(source)
	if err != nil {
		fmt.Printf("      The speed of the filter cannot be measured here (%v).\n", err)
		return
	}
	fmt.Printf("      Run in a loop on one such packet, the XDP program drops it %.1f million times per CPU second.\n",
		rate)
	fmt.Println("      That excludes the NIC, its driver and cache misses, so the rate in a real flood is much lower.")
	fmt.Println("      To measure received packets from many addresses, use: sudo make bench-packets")
}

// filterRate returns millions of packets per CPU second. The demo cannot send that many, so the kernel runs the agent's
// program repeatedly on one SYN. The result does not include the time of a network driver.
func (h *mailHost) filterRate(source netip.Addr) (float64, error) {
	pins, _ := filepath.Glob(filepath.Join(h.pinDir(), "gen-*", "prog-xdp"))
	if len(pins) == 0 {
		return 0, errors.New("no XDP program is pinned")
	}
	program, err := ebpf.LoadPinnedProgram(pins[0], nil)
	if err != nil {
		return 0, err
	}
	defer program.Close()

	ethernet := []byte{12: 0x08, 0x00}
	ip := []byte{0: 0x45, 3: 40, 9: unix.IPPROTO_TCP, 11: 0} // version, lengths and protocol
	tcp := []byte{0: 0x80, 3: 25, 12: 5 << 4, 13: 2, 19: 0}  // ports, header length and SYN
	syn := slices.Concat(ethernet, ip, source.AsSlice(), lab.MX4.AsSlice(), tcp)

	// A signal restarts a run, so the runs are short, and their median is used.
	const runs, packets, xdpDrop = 31, 50_000, 1
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var rates []float64
	for range runs {
		var start, end unix.Timespec
		startErr := unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &start)
		verdict, runErr := program.Run(&ebpf.RunOptions{Data: syn, Repeat: packets})
		endErr := unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &end)
		if err := errors.Join(startErr, runErr, endErr); err != nil {
			return 0, err
		}
		if verdict != xdpDrop {
			return 0, fmt.Errorf("the verdict is %d, want XDP_DROP", verdict)
		}
		rates = append(rates, 1000*packets/float64(end.Nano()-start.Nano()))
	}

	slices.Sort(rates)
	return rates[runs/2], nil
}
