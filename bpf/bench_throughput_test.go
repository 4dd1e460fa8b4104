package bpf

import (
	"fmt"
	"log/slog"
	"net"
	"runtime"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf/internal/nettest"
)

// BenchmarkNonMailThroughput measures how much the shield slows down traffic other than mail, in the mode that Auto
// selects for a veth and in other modes. One TCP stream to an unprotected port runs alternately with and without the
// program. This process is both sender and receiver. Throughput is measured per second of CPU time, because other
// programs may compete for the CPUs.
func BenchmarkNonMailThroughput(b *testing.B) {
	requireBPF(b)
	restoreVethDrawback(b)
	for _, mode := range []Mode{Auto, Clsact, Native} {
		b.Run(fmt.Sprintf("attach=%s", mode), func(b *testing.B) { measureThroughput(b, mode) })
	}
}

// measureThroughput reports the throughput with the program, and its ratio to that without, as medians of nine samples.
func measureThroughput(b *testing.B, mode Mode) {
	const rounds, slice = 12, 50 * time.Millisecond
	runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
	pair := &linkPair{attacker: nettest.NewNamespace(b)}
	pair.host = nettest.NewNamespace(b)
	pair.createVeth(b)
	opts := Options{Interfaces: []string{hostDev}, Attach: mode, Log: slog.New(slog.DiscardHandler)}
	s := openTestShield(b, opts)
	blockAttacker(b, s)
	read, hangUp := pair.startStream(b)
	defer hangUp()

	var ratios, shielded []float64
	for range 9 {
		var with, without float64
		for range rounds { // short turns keep the conditions comparable
			without += read(slice)
			must(b, s.Attach())
			with += read(slice)
			must(b, s.Detach())
		}
		shielded = append(shielded, with/rounds)
		ratios = append(ratios, with/without)
	}

	b.ReportMetric(0, "ns/op")
	b.ReportMetric(median(shielded), "MB/cpu-s")
	b.ReportMetric(median(ratios), "ratio")
}

// startStream starts a TCP stream to an unprotected port. read receives for the given duration and returns the
// megabytes per second of this process's CPU time.
func (p *linkPair) startStream(t testing.TB) (read func(duration time.Duration) float64, hangUp func()) {
	t.Helper()
	listener, err := net.Listen("tcp4", "198.18.255.1:8080")
	must(t, err)
	defer listener.Close()

	must(t, netns.Set(p.attacker))
	addr, err := netlink.ParseAddr("198.18.0.5/16")
	must(t, err)
	must(t, netlink.AddrReplace(nettest.Link(t, peerDev), addr))
	out, err := net.DialTimeout("tcp4", listener.Addr().String(), time.Minute)
	must(t, netns.Set(p.host))
	must(t, err)
	in, err := listener.Accept()
	must(t, err)

	buf := make([]byte, 256<<10)
	go func() {
		buf := make([]byte, 256<<10)
		for {
			if _, err := out.Write(buf); err != nil {
				return // the connection was closed
			}
		}
	}()

	measure := func(duration time.Duration) float64 {
		n := 0
		start := time.Now()
		spent := processTime(t)
		for time.Since(start) < duration {
			must(t, in.SetReadDeadline(time.Now().Add(time.Minute)))
			m, err := in.Read(buf)
			must(t, err)
			n += m
		}
		return float64(n) / 1e6 / (processTime(t) - spent).Seconds()
	}

	read = func(duration time.Duration) float64 {
		measure(duration / 5) // lets the stream reach a steady rate
		return measure(duration)
	}
	hangUp = func() {
		in.Close()
		out.Close()
	}
	return read, hangUp
}

// processTime returns the CPU time of the whole process.
func processTime(t testing.TB) time.Duration {
	t.Helper()
	var now unix.Timespec
	must(t, unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &now))
	return time.Duration(now.Nano())
}
