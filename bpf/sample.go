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
		next := idlePollInterval
		err := r.readSamples(ctx, func(s Sample) {
			next = samplePollInterval
			f(s)
		})
		if err != nil || ctx.Err() != nil {
			return err
		}

		// Wake at a multiple of the interval, together with other periodic jobs.
		wait := next - time.Duration(time.Now().UnixNano())%next
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(wait):
		}
	}
}

// readSamples drains the ring buffer without waiting for more samples.
func (r *ringReader) readSamples(ctx context.Context, f func(Sample)) error {
	var mono unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &mono); err != nil {
		return fmt.Errorf("read samples: %w", err)
	}
	wall := time.Now()

	r.SetDeadline(wall)
	for {
		b, err := r.next()
		switch {
		case ctx.Err() != nil, errors.Is(err, os.ErrDeadlineExceeded):
			return nil
		case err != nil:
			return fmt.Errorf("read samples: %w", err)
		case len(b) < sampleSize:
			return fmt.Errorf("read samples: got %d bytes, want %d", len(b), sampleSize)
		}

		f(Sample{
			Time:      wall.Add(time.Duration(int64(binary.NativeEndian.Uint64(b)) - mono.Nano())),
			Source:    decodeAddr(b[8:], b[34] != 0),
			Reason:    Reason(binary.NativeEndian.Uint32(b[24:])),
			Interface: int(binary.NativeEndian.Uint32(b[28:])),
			Port:      binary.BigEndian.Uint16(b[32:]),
		})
	}
}
