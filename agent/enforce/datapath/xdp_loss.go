package datapath

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// This file detects a driver that drops packets because of native XDP, on all ports. virtio_net does that with each
// frame that is coalesced or lacks its checksum, and some hypervisors keep sending such frames.
//
// The driver's drop counter includes the packets that the eBPF filter has dropped. If it grows by 500 while the filter
// has dropped 300, the driver has lost the other 200.
//
// In older kernels, such as 6.1, virtio_net passes on a frame that lacks its checksum, but forgets that it does. TCP
// then drops it, and only the counter of checksum errors shows the loss.

// minLostPackets is the number of packets that a driver must lose between two samples for them to count.
const minLostPackets = 10

// maxChecksumErrors is the largest number of checksum errors between two samples that counts as loss. Broken
// connections send little, so more errors indicate a flood of invalid packets, in which native XDP is needed most.
const maxChecksumErrors = 60_000

// A dropSample holds the cumulative drop counters of an interface with native XDP.
type dropSample struct {
	linkID   uint32 // changes when the filter is attached again
	byDriver uint64
	byFilter uint64 // on all interfaces

	packets        uint64 // that the filter has seen, on all interfaces
	checksumErrors uint64 // of TCP, on all interfaces; 0 unless mayBreakChecksums
}

// mayBreakChecksums reports whether an interface has a virtio_net driver from before Linux 6.12. Checksum errors are
// ignored elsewhere, because anyone can cause them.
func mayBreakChecksums(name string) bool {
	var major, minor int
	release, _ := os.ReadFile("/proc/sys/kernel/osrelease")
	_, _ = fmt.Sscanf(string(release), "%d.%d", &major, &minor) // an unknown kernel counts as old
	if slices.Compare([]int{major, minor}, []int{6, 12}) >= 0 {
		return false
	}

	driver, _ := os.Readlink(filepath.Join("/sys/class/net", name, "device/driver"))
	return filepath.Base(driver) == "virtio_net"
}

// hasLossSince reports whether the driver has dropped packets that the filter did not. An attach may lose the frames
// that are in flight, so samples of different links are not compared.
func (s dropSample) hasLossSince(previous dropSample) bool {
	if s.linkID != previous.linkID || s.byDriver < previous.byDriver || s.byFilter < previous.byFilter {
		return false
	}

	// Every host receives some invalid packets, so checksum errors count only if they affect a tenth of the traffic.
	invalid := s.checksumErrors - previous.checksumErrors // exceeds the maximum if the counter has been reset
	if invalid >= max(minLostPackets, (s.packets-previous.packets)/10) && invalid <= maxChecksumErrors {
		return true
	}

	byFilter := s.byFilter - previous.byFilter
	tolerance := byFilter / 100 // the counters are not read at the same moment
	return s.byDriver-previous.byDriver >= byFilter+tolerance+minLostPackets
}

// A lossDetector finds the interfaces that have lost packets twice within stallRepeatWindow. The zero value is ready
// to use.
type lossDetector struct {
	lastSamples map[string]dropSample // by interface name, as are the other maps
	lastLoss    map[string]time.Time
	lossy       map[string]bool // interfaces that have lost packets twice
	losing      []string        // interfaces that have lost packets between the last two samples
}

// observe compares the samples of all interfaces with native XDP with the previous ones. It returns the interfaces
// that have just become lossy. An interface stays lossy until it has had native XDP without loss for stallRepeatWindow.
func (d *lossDetector) observe(now time.Time, samples map[string]dropSample) (newlyLossy []string) {
	if d.lossy == nil {
		d.lastLoss = map[string]time.Time{}
		d.lossy = map[string]bool{}
	}

	d.losing = nil
	for name, sample := range samples {
		hadRecentLoss := now.Sub(d.lastLoss[name]) <= stallRepeatWindow
		if !hadRecentLoss {
			delete(d.lossy, name)
		}
		if !sample.hasLossSince(d.lastSamples[name]) {
			continue
		}

		d.losing = append(d.losing, name)
		d.lastLoss[name] = now
		if hadRecentLoss && !d.lossy[name] {
			d.lossy[name] = true
			newlyLossy = append(newlyLossy, name)
		}
	}
	d.lastSamples = samples

	slices.Sort(newlyLossy)
	return newlyLossy
}

// warning returns the warning about the lossy interfaces, or "" if there are none.
func (d *lossDetector) warning() string {
	if len(d.lossy) == 0 {
		return ""
	}
	return strings.Join(slices.Sorted(maps.Keys(d.lossy)), ", ") +
		": with native XDP, the driver dropped packets that the eBPF filter did not, or broke their checksums; " +
		"`attach: auto` now uses tcx or clsact there, but tries native XDP again at each start, " +
		"so set `attach: clsact` in the config and restart the agent"
}
