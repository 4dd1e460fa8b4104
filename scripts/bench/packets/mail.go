//go:build linux

package main

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
)

const (
	messages        = 40
	messageInterval = 40 * time.Millisecond
	messageTimeout  = 3 * time.Second
)

// countMail returns how many messages of 10 kB from new clients Postfix accepts in time during a SYN flood. load is the
// flood's rate divided by the filter's. The site is unusable afterwards.
//
// No sender on the same machine reaches such rates. Each batch therefore has as many frames as would arrive while the
// receiver empties the ring, and the excess is lost, including any of the clients' frames.
func (s *site) countMail(ctx context.Context, load float64) (int, error) {
	if err := s.router.AddRoute(tapName, netip.PrefixFrom(lab.MX4, 32), netip.Addr{}); err != nil {
		return 0, err
	}

	floodCtx, stopFlood := context.WithCancel(ctx)
	flood := s.startOnCPU(receiverCPU, func() error {
		for floodCtx.Err() == nil {
			if err := s.sendWithClients(1 + int(load*ringSize)); err != nil {
				return err
			}
			if _, err := s.awaitReceiver(50 * time.Microsecond); err != nil {
				return err
			}
		}
		return nil
	})

	opts := lab.LegitimateOptions{
		Talk: lab.Talk{Connect: messageTimeout, Reply: messageTimeout},
		Body: "Subject: benchmark\r\n\r\n" + strings.Repeat("This is filler text.\r\n", 455),
	}
	var accepted atomic.Int64
	var clients sync.WaitGroup
	for _, from := range lab.Sources(lab.Senders4, messages) {
		harness.Sleep(ctx, messageInterval)
		clients.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, messageTimeout)
			defer cancel()
			result := lab.SendLegitimateMail(ctx, s.router, from, smtpAddr, opts)
			if len(result.Latencies) > 0 && result.Latencies[0] <= messageTimeout {
				accepted.Add(1)
			}
		})
	}
	clients.Wait()

	stopFlood()
	return int(accepted.Load()), errors.Join(<-flood, ctx.Err())
}

// sendWithClients sends n SYNs. It inserts the frames that clients have sent to the tap, in order, at random positions.
func (s *site) sendWithClients(n int) error {
	var frames [][]byte
	var positions []int
	for {
		var buffer [1514]byte
		size, err := unix.Read(s.tap, buffer[:])
		if errors.Is(err, unix.EAGAIN) {
			break
		}
		if err != nil {
			return err
		}
		frames = append(frames, bytes.Clone(buffer[:size]))
		positions = append(positions, rand.N(n))
	}
	slices.Sort(positions)

	sent := 0
	for i, frame := range frames {
		if err := s.send(traffics[synColumn], positions[i]-sent); err != nil {
			return err
		}
		sent = positions[i]
		if _, err := unix.Write(s.tap, frame); err != nil {
			return err
		}
	}
	return s.send(traffics[synColumn], n-sent)
}
