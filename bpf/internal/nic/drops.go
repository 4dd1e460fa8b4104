package nic

import (
	"encoding/binary"
	"fmt"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
)

// XDPDrops returns the number of packets that the driver of an interface has dropped in its XDP path, or 0 if it has
// no such counter.
func XDPDrops(name string) (uint64, error) {
	stats, err := readDriverStats(name)
	if err != nil {
		return 0, fmt.Errorf("read the driver statistics of %s: %w", name, err)
	}
	return sumXDPDrops(stats), nil
}

// sumXDPDrops adds counters such as rx_queue_0_xdp_drops and rx_xdp_drop. Drivers have one for each queue, one for all
// queues, or both, so the result is the larger of the two sums.
func sumXDPDrops(stats map[string]uint64) uint64 {
	var ofQueues, total uint64
	for name, n := range stats {
		switch {
		case !strings.Contains(name, "xdp_drop"): // an unrelated counter
		case strings.ContainsAny(name, "0123456789"): // the name has the number of a queue
			ofQueues += n
		default:
			total += n
		}
	}
	return max(ofQueues, total)
}

// readDriverStats returns the counters of `ethtool -S` by name.
func readDriverStats(name string) (map[string]uint64, error) {
	info := unix.EthtoolDrvinfo{Cmd: unix.ETHTOOL_GDRVINFO}
	if err := ethtool(name, unsafe.Pointer(&info)); err != nil || info.N_stats == 0 {
		return nil, err
	}

	// One request returns the names and another the values. Their buffers mirror these structs of <linux/ethtool.h>:
	//
	//	ethtool_gstrings  32-bit command, string set and count, followed by the names
	//	ethtool_stats     32-bit command and count, followed by the 64-bit values
	const nameSize, namesHeader, valuesHeader = 32, 12, 8
	const statsSet = 1 // ETH_SS_STATS

	// The kernel writes as many entries as the driver has at that moment, whatever the size of the buffer. Leave room
	// for the counters of queues that may have just been added.
	room := int(info.N_stats) + 1<<15
	names := make([]byte, namesHeader+room*nameSize)
	values := make([]byte, valuesHeader+room*8)

	order := binary.NativeEndian
	order.PutUint32(names, unix.ETHTOOL_GSTRINGS)
	order.PutUint32(names[4:], statsSet)
	order.PutUint32(values, unix.ETHTOOL_GSTATS)
	for _, request := range [][]byte{names, values} {
		if err := ethtool(name, unsafe.Pointer(&request[0])); err != nil {
			return nil, err
		}
	}

	count := int(order.Uint32(values[4:]))
	if count != int(order.Uint32(names[8:])) {
		return nil, unix.EAGAIN // the counters have changed between the two requests
	}

	stats := make(map[string]uint64, count)
	for i := range count {
		key := unix.ByteSliceToString(names[namesHeader+i*nameSize:][:nameSize])
		stats[key] = order.Uint64(values[valuesHeader+i*8:])
	}
	return stats, nil
}
