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

func measureThroughput(b *testing.B, mode Mode) {
	const rounds, slice = 12, 50 * time.Millisecond
	runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
	w := &testLink{attacker: newNS(b)}
	w.host = newNS(b)
	w.createVeth(b)
	s := openTestShield(b, Options{Interfaces: []string{w.dev.Attrs().Name}, Attach: mode, Log: slog.New(slog.DiscardHandler)})
	blockAttacker(b, s)
	read, hangUp := w.startStream(b)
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
func (w *testLink) startStream(t testing.TB) (read func(duration time.Duration) float64, hangUp func()) {
	t.Helper()
	l, err := net.Listen("tcp4", "198.18.255.1:8080")
	must(t, err)
	defer l.Close()
	must(t, netns.Set(w.attacker))
	addr, err := netlink.ParseAddr("198.18.0.5/16")
	must(t, err)
	must(t, netlink.AddrReplace(mustLinkByName(t, peerDev), addr))
	out, err := net.DialTimeout("tcp4", l.Addr().String(), time.Minute)
	must(t, netns.Set(w.host))
	must(t, err)
	in, err := l.Accept()
	must(t, err)
	b := make([]byte, 256<<10)
	go func() {
		b := make([]byte, 256<<10)
		for {
			if _, err := out.Write(b); err != nil {
				return // the connection was closed
			}
		}
	}()
	some := func(duration time.Duration) float64 {
		n := 0
		start := time.Now()
		spent := processTime(t)
		for time.Since(start) < duration {
			must(t, in.SetReadDeadline(time.Now().Add(time.Minute)))
			m, err := in.Read(b)
			must(t, err)
			n += m
		}
		return float64(n) / 1e6 / (processTime(t) - spent).Seconds()
	}
	return func(duration time.Duration) float64 {
			some(duration / 5) // lets the stream reach a steady rate
			return some(duration)
		}, func() {
			in.Close()
			out.Close()
		}
}

func processTime(t testing.TB) time.Duration {
	t.Helper()
	var now unix.Timespec
	must(t, unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &now))
	return time.Duration(now.Nano())
}
