package bpf

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// The programs write about one in 1,024 dropped packets to a ring buffer, so that operators can see which sources are
// being dropped. They do not wake the agent, because a flood would do that thousands of times per second. The agent
// polls instead.

// SampleEvery is the average number of dropped packets per [Sample].
const SampleEvery = 1 << 10

// Sample describes one dropped packet, which represents [SampleEvery] drops.
type Sample struct {
	Time      time.Time
	Source    netip.Addr
	Port      uint16 // destination port; 0 if the program could not read it
	Reason    Reason
	Interface int // index of the receiving interface
}

const (
	sampleSize         = 40 // size of struct drop_event in c/sample.h
	samplePollInterval = 250 * time.Millisecond
	// idlePollInterval is the time between polls while no samples arrive. The ring buffer has room for the samples of
	// five million dropped packets.
	idlePollInterval = time.Second
)

// pollSamples calls f for each sample until ctx is done. It polls four times per second while samples arrive.
func (r *ringReader) pollSamples(ctx context.Context, f func(Sample)) error {
	for {
		interval := idlePollInterval
		err := r.readSamples(ctx, func(s Sample) {
			interval = samplePollInterval
			f(s)
		})
		if err != nil || ctx.Err() != nil {
			return err
		}

		// Wake at a multiple of the interval, together with other periodic jobs.
		wait := interval - time.Duration(time.Now().UnixNano())%interval
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(wait):
		}
	}
}

// readSamples drains the ring buffer without waiting for more samples.
func (r *ringReader) readSamples(ctx context.Context, f func(Sample)) error {
	// A sample's time is from CLOCK_MONOTONIC. Read both clocks now, to convert it to wall time.
	var mono unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &mono); err != nil {
		return fmt.Errorf("read samples: %w", err)
	}
	wall := time.Now()

	r.SetDeadline(wall)
	for {
		event, err := r.next()
		switch {
		case ctx.Err() != nil, errors.Is(err, os.ErrDeadlineExceeded):
			return nil
		case err != nil:
			return fmt.Errorf("read samples: %w", err)
		case len(event) < sampleSize:
			return fmt.Errorf("read samples: got %d bytes, want %d", len(event), sampleSize)
		}

		// The offsets are those of struct drop_event.
		age := time.Duration(mono.Nano() - int64(binary.NativeEndian.Uint64(event)))
		isIPv6 := event[34] != 0
		f(Sample{
			Time:      wall.Add(-age),
			Source:    decodeAddr(event[8:], isIPv6),
			Reason:    Reason(binary.NativeEndian.Uint32(event[24:])),
			Interface: int(binary.NativeEndian.Uint32(event[28:])),
			Port:      binary.BigEndian.Uint16(event[32:]),
		})
	}
}
