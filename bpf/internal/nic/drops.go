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

// sumXDPDrops adds counters such as rx_queue_0_xdp_drops. Drivers have one for each queue, one for all, or both.
func sumXDPDrops(stats map[string]uint64) uint64 {
	var ofQueues, total uint64
	for name, n := range stats {
		switch {
		case !strings.Contains(name, "xdp_drop"):
		case strings.ContainsAny(name, "0123456789"):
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
	if err := Ethtool(name, unsafe.Pointer(&info)); err != nil || info.N_stats == 0 {
		return nil, err
	}

	// The buffers mirror struct ethtool_gstrings and struct ethtool_stats of <linux/ethtool.h>. The kernel writes as
	// many entries as the driver has at that moment, so they have room for the queues that may have just been added.
	const nameSize, statsSet, namesHeader, valuesHeader = 32, 1, 12, 8
	room := int(info.N_stats) + 1<<15
	names := make([]byte, namesHeader+room*nameSize)
	values := make([]byte, valuesHeader+room*8)

	order := binary.NativeEndian
	order.PutUint32(names, unix.ETHTOOL_GSTRINGS)
	order.PutUint32(names[4:], statsSet)
	order.PutUint32(values, unix.ETHTOOL_GSTATS)
	for _, request := range [][]byte{names, values} {
		if err := Ethtool(name, unsafe.Pointer(&request[0])); err != nil {
			return nil, err
		}
	}

	count := int(order.Uint32(values[4:]))
	if count != int(order.Uint32(names[8:])) {
		return nil, unix.EAGAIN
	}

	stats := make(map[string]uint64, count)
	for i := range count {
		key := unix.ByteSliceToString(names[namesHeader+i*nameSize:][:nameSize])
		stats[key] = order.Uint64(values[valuesHeader+i*8:])
	}
	return stats, nil
}
