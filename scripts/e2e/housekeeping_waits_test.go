//go:build linux

package e2e

import (
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
)

const (
	housekeepingSources  = 200_000 // scored sources in the state file, a tenth of them blocked
	housekeepingFeedSize = 1_000_000
	diskHangDuration     = 20 * time.Second
	newSourcesPerSecond  = 2400 // while the disk hangs
	probeInterval        = 100 * time.Millisecond
)

// TestHousekeepingWaits measures the longest wait for a block, an unblock and a why command while a large agent starts,
// copies its state file, and has a hung disk.
func TestHousekeepingWaits(t *testing.T) {
	if os.Getenv("MXSHIELD_HOUSEKEEPING") == "" {
		t.Skip("needs an idle machine (sudo make footprint bench-housekeeping)")
	}

	situations := []struct {
		name string
		run  func(*largeAgent)
	}{
		{"Start", (*largeAgent).startAndSettle},
		{"Weekly copy", (*largeAgent).copyStateFile},
		{"Disk hangs for " + diskHangDuration.String(), (*largeAgent).hangDisk},
	}

	a := newLargeAgent(t)
	table := "| Longest wait during | Block | `unblock` | `why` |\n|---|---|---|---|\n"
	for _, s := range situations {
		table += fmt.Sprintf("| %s | %s |\n", s.name, a.longestWaits(s.run))
	}
	a.stop()
	fmt.Println(table)
}

// A largeAgent has many sources, a large feed, and its state directory on a file system of its own.
type largeAgent struct {
	*rig
	disk    *loopDisk
	api     *control.Client
	log     *os.File
	unsaved atomic.Bool   // an unblock was applied but could not be saved
	sources atomic.Uint32 // number of sources that the log has named
}

// newLargeAgent fills the state directory and the pinned BPF maps, and stops the agent.
func newLargeAgent(t *testing.T) *largeAgent {
	const diskSize = 2 << 30 // 2 GiB
	a := &largeAgent{disk: newLoopDisk(t, diskSize)}
	l, err := lab.New()
	mustSucceed(t, err)
	t.Cleanup(func() { l.Close() })
	top, err := l.StandardTopology()
	mustSucceed(t, err)

	a.rig = newRigOnHost(t, top, 0, l.Dir(), "")
	a.api = control.NewClient(filepath.Join(a.dir, "sock"), waitTimeout)
	a.writeConfig("logs: [{file: " + a.dir + "/mail.log}]\nown_domains: [example.org]\ntraps: [trap@example.org]\n")
	a.moveStateTo(a.disk)
	a.log, err = os.OpenFile(a.dir+"/mail.log", os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	mustSucceed(t, err)
	t.Cleanup(func() { a.log.Close() })

	a.start()

	// One unknown recipient gives a source a score, and a spamtrap hit blocks it.
	a.logSources(housekeepingSources*9/10, "unknown")
	last := a.logSources(housekeepingSources/10, "trap")
	a.eventually("the log is read", func() bool { return a.isBlocked(last) })

	var feed []byte
	for i := range uint32(housekeepingFeedSize) {
		feed = append(feedAddr(i).AppendTo(feed), '\n')
	}
	mustSucceed(t, os.WriteFile(a.dir+"/feed.txt", feed, 0o644))
	a.mustCtl("--timeout", "1m", "feed", "set", "large", "-f", a.dir+"/feed.txt")

	a.stop()
	return a
}

// sourceAddr returns the i-th source of the log, with a first byte from 75 to 99, where no large provider has a built-in
// exemption. Each is in a /24 of its own, so that no network is blocked. These addresses appear only in files.
func sourceAddr(i uint32) netip.Addr {
	first, rest := 75+i%25, i/25
	return netip.AddrFrom4([4]byte{byte(first), byte(rest), byte(rest >> 8), 1})
}

// feedAddr is like sourceAddr for the addresses of the feed, whose first byte is from 130 to 159.
func feedAddr(i uint32) netip.Addr {
	first, rest := 130+i%30, i/30
	return netip.AddrFrom4([4]byte{byte(first), byte(rest), byte(rest >> 8), 2})
}

// logSources logs that n new sources were each rejected for one recipient, and returns the last source.
func (a *largeAgent) logSources(n int, recipient string) (last netip.Addr) {
	var lines []byte
	now := time.Now().Format("2006-01-02T15:04:05.000000-07:00")
	for range n {
		last = sourceAddr(a.sources.Add(1))
		lines = fmt.Appendf(lines, "%s mx1 postfix/smtpd[9]: NOQUEUE: reject: RCPT from unknown[%s]: "+
			"550 5.1.1 <%s@example.org>: Recipient address rejected: User unknown in local recipient table; "+
			"from=<a@example.net> to=<%[3]s@example.org> proto=ESMTP helo=<x>\n", now, last, recipient)
	}

	if _, err := a.log.Write(lines); err != nil {
		a.t.Errorf("write the mail log: %v", err)
	}
	return last
}

// isBlocked uses the list request, because why also reads the state file.
func (a *largeAgent) isBlocked(source netip.Addr) bool {
	var list control.List
	err := a.api.Get(a.t.Context(), "/v1/list", url.Values{"within": {source.String()}}, &list)
	return err == nil && len(list.Entries) > 0
}

// probeBlock logs a spamtrap hit, and returns a function that reports whether its source is blocked.
func (a *largeAgent) probeBlock() (served func() bool) {
	source := a.logSources(1, "trap")
	return func() bool { return a.isBlocked(source) }
}

// probeUnblock returns a function that tries to unblock an address of the feed.
func (a *largeAgent) probeUnblock() (served func() bool) {
	request := control.UnblockRequest{Prefixes: []string{feedAddr(a.sources.Add(1)).String()}}
	return func() bool {
		err := a.api.Post(a.t.Context(), "/v1/unblock", request, new(control.Done))
		var apiErr *control.Error
		if errors.As(err, &apiErr) && strings.Contains(apiErr.Text, "was applied but") {
			a.unsaved.Store(true)
			return true
		}
		return err == nil
	}
}

// probeWhy returns a function that tries to ask why an address of the feed is blocked.
func (a *largeAgent) probeWhy() (served func() bool) {
	return func() bool {
		var w control.Why
		err := a.api.Get(a.t.Context(), "/v1/why", url.Values{"prefix": {feedAddr(0).String()}}, &w)
		if err == nil && !w.Decision.Drop {
			a.t.Errorf("an address of the feed is reported as not blocked: %s", w.Words)
		}
		return err == nil
	}
}

// longestWaits repeats three requests for as long as the situation lasts, and returns the longest wait for each.
func (a *largeAgent) longestWaits(situation func(*largeAgent)) string {
	a.unsaved.Store(false)
	probes := []func() (served func() bool){a.probeBlock, a.probeUnblock, a.probeWhy}

	var running sync.WaitGroup
	var ended atomic.Bool
	waits := make([]time.Duration, len(probes))
	for i, probe := range probes {
		running.Go(func() {
			for ; !ended.Load(); time.Sleep(probeInterval) {
				start := time.Now()
				for served := probe(); !served(); time.Sleep(10 * time.Millisecond) {
					if time.Since(start) > waitTimeout {
						a.t.Errorf("probe %d was not served within %s", i, waitTimeout)
						return
					}
				}
				waits[i] = max(waits[i], time.Since(start))
			}
		})
	}

	// The probes must also end if the situation fails the test.
	func() {
		defer running.Wait()
		defer ended.Store(true)
		situation(a)
	}()

	note := ""
	if a.unsaved.Load() {
		note = " (applied, not yet saved)"
	}
	block, unblock, why := waits[0].Seconds(), waits[1].Seconds(), waits[2].Seconds()
	return fmt.Sprintf("%.2f s | %.2f s%s | %.2f s", block, unblock, note, why)
}

// startAndSettle starts the agent and waits until it has also removed stale entries from the BPF maps.
func (a *largeAgent) startAndSettle() {
	a.launch()
	a.awaitReady()
	time.Sleep(8 * time.Second)
}

// copyStateFile runs `accounts forget`, which makes the weekly copy on demand.
func (a *largeAgent) copyStateFile() {
	time.Sleep(time.Second)
	a.mustCtl("--timeout", "1m", "accounts", "forget", "nobody@example.org")
	time.Sleep(time.Second)
}

// hangDisk freezes the file system during an attack, and lets the agent catch up afterwards.
func (a *largeAgent) hangDisk() {
	const sourcesPerInterval = int(newSourcesPerSecond * probeInterval / time.Second)
	thaw := a.disk.freeze()
	for end := time.Now().Add(diskHangDuration); time.Now().Before(end); time.Sleep(probeInterval) {
		a.logSources(sourcesPerInterval, "unknown")
	}
	thaw()
	time.Sleep(3 * time.Second)
}
