package bpf

import (
	"log/slog"
	"net"
	"os"
	"runtime"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// These tests measure how much the shield slows down traffic other than mail: one TCP stream to an unprotected port,
// alternately with and without the program. This process is both sender and receiver. Throughput is measured per second
// of CPU time, because other programs may compete for the CPUs. The tests run only on request.

// TestNonMailThroughput measures a veth in the mode that Auto selects, and in other modes for comparison.
func TestNonMailThroughput(t *testing.T) {
	if os.Getenv("MXSHIELD_TEST_CARDS") == "" && os.Getenv("MXSHIELD_TEST_LONG") == "" {
		t.Skip("skipped: it measures; MXSHIELD_TEST_LONG=1 runs it")
	}
	requireBPF(t)
	runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
	w := &testLink{attacker: newNS(t)}
	w.host = newNS(t)
	w.createVeth(t)
	restoreVethDrawback(t)
	for _, mode := range []Mode{Auto, Clsact, Native} {
		w.checkThroughput(t, peerDev, mode)
	}
}

// checkThroughput measures the throughput in one mode, and requires that Auto preserves nearly all of it.
func (w *testLink) checkThroughput(t *testing.T, peer string, mode Mode) {
	t.Helper()
	minRatio, rounds, slice := 0.95, 12, 50*time.Millisecond
	if os.Getenv("MXSHIELD_TEST_CARDS") != "" { // emulation slows down the program and attaching
		minRatio, rounds, slice = 0.7, 3, 200*time.Millisecond
	}
	s := openTestShield(t, Options{Interfaces: []string{w.dev.Attrs().Name}, Attach: mode, Log: slog.New(slog.DiscardHandler)})
	defer s.Close()
	blockAttacker(t, s)
	read, hangUp := w.startStream(t, peer)
	defer hangUp()
	var ratios, bare, shielded []float64
	var at Attachment
	for range 9 {
		var with, without float64
		for range rounds { // short turns keep the conditions comparable
			without += read(slice)
			must(t, s.Attach())
			at = singleAttachment(t, s)
			with += read(slice)
			must(t, s.Detach())
		}
		bare, shielded, ratios = append(bare, without/float64(rounds)), append(shielded, with/float64(rounds)), append(ratios, with/without)
	}
	t.Logf("%s (%s): %.0f MB per CPU second, %.0f without the shield; median of nine ratios %.2f", mode, at.Mode, median(shielded), median(bare), median(ratios))
	if median(ratios) < minRatio && mode == Auto {
		t.Errorf("throughput ratio is below %.2f", minRatio)
	}
}

// startStream starts a TCP stream to an unprotected port. read receives for the given duration and returns the
// megabytes per second of this process's CPU time.
func (w *testLink) startStream(t *testing.T, peer string) (read func(duration time.Duration) float64, hangUp func()) {
	t.Helper()
	l, err := net.Listen("tcp4", "198.18.255.1:8080")
	must(t, err)
	defer l.Close()
	must(t, netns.Set(w.attacker))
	addr, err := netlink.ParseAddr("198.18.0.5/16")
	must(t, err)
	must(t, netlink.AddrReplace(mustLinkByName(t, peer), addr))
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
		n, start, spent := 0, time.Now(), processTime(t)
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
	}, func() { in.Close(); out.Close() }
}

func processTime(t *testing.T) time.Duration {
	t.Helper()
	var now unix.Timespec
	must(t, unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &now))
	return time.Duration(now.Nano())
}
