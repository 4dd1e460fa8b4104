//go:build linux

package e2e

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
)

const (
	// usagePeriod is how long CPU usage is measured at each rate. It is a multiple of the intervals of the agent's
	// frequent periodic work.
	usagePeriod = 20 * time.Second
	// attackPhase is how long attacks follow one another at each rate.
	attackPhase = 10 * time.Second
)

// TestCPUFootprint runs an agent with each kind of input on identical logs. It prints their resource usage and the time
// that they take to block an attacker. For comparison, the latest release also follows a journal, the default input.
func TestCPUFootprint(t *testing.T) {
	if os.Getenv("MXSHIELD_FOOTPRINT") == "" {
		t.Skip("needs an idle machine (sudo make footprint bench-housekeeping)")
	}

	inputs := []*footprintInput{
		startFileInput(t),
		startSyslogInput(t),
		startJournalInput(t, "journal", binDir),
		startJournalInput(t, "journal, latest release", requireRelease(t, previousRelease)),
	}
	time.Sleep(7 * time.Second) // let the startup work finish

	usage := map[*footprintInput]string{}
	delays := map[*footprintInput]string{}
	var log attackLog
	for _, rate := range []int{0, 5, 50, 500, 3000} {
		stop := log.writeAtRate(inputs, rate)
		time.Sleep(3 * time.Second) // let the agents adapt to the rate
		for i, row := range measureUsage(inputs, rate) {
			usage[inputs[i]] += row
		}
		for i, row := range measureTimeToBlock(t, inputs, rate) {
			delays[inputs[i]] += row
		}
		stop()
	}

	fmt.Printf("CPU usage is measured for %.0f seconds and includes child processes.\n", usagePeriod.Seconds())
	fmt.Print("journald's rate limit is turned off (RateLimitBurst=0). " +
		"With the default limit, it drops lines at the higher rates.\n\n")
	fmt.Println("| Input | Lines per second | CPU % | Wake-ups per second | Resident MB |")
	fmt.Println("|---|---|---|---|---|")
	for _, in := range inputs {
		fmt.Print(usage[in])
	}

	fmt.Print("\nMilliseconds from the log line to the first dropped packet. " +
		"At 0 lines per second, each attack follows a quiet period.\n\n")
	fmt.Println("| Input | Lines per second | Attacks | First attack | Median | p90 | Maximum |")
	fmt.Println("|---|---|---|---|---|---|---|")
	for _, in := range inputs {
		fmt.Print(delays[in])
	}
}

// measureUsage returns a table row for each input with the resources that its agent uses during usagePeriod.
func measureUsage(inputs []*footprintInput, rate int) (rows []string) {
	read := func() (all []processUsage) {
		for _, in := range inputs {
			all = append(all, readUsage(in.agent.Process.Pid))
		}
		return all
	}

	before := read()
	time.Sleep(usagePeriod)
	after := read()

	for i, in := range inputs {
		cpuPercent := 100 * (after[i].cpu - before[i].cpu).Seconds() / usagePeriod.Seconds()
		wakeups := float64(after[i].wakeups-before[i].wakeups) / usagePeriod.Seconds()
		rows = append(rows, fmt.Sprintf("| %s | %s | %.2f | %.0f | %d |\n",
			in.inputName, formatThousands(rate), cpuPercent, wakeups, after[i].residentKB/1024))
	}
	return rows
}

// measureTimeToBlock logs spamtrap hits, each of which causes a block, and returns a table row for each input with the
// time until its agent drops the attacker's packets.
func measureTimeToBlock(t *testing.T, inputs []*footprintInput, rate int) []string {
	rows := make([]string, len(inputs))
	var all sync.WaitGroup
	for i, in := range inputs {
		all.Go(func() {
			var ms []float64
			for start := time.Now(); time.Since(start) < attackPhase; {
				ms = append(ms, timeToBlock(t, in, in.newAttacker()).Seconds()*1000)
			}
			rows[i] = formatDelayRow(in.inputName, rate, ms)
		})
	}
	all.Wait()
	return rows
}

// formatDelayRow returns a table row with the first, median, 90th percentile and longest delay, in milliseconds.
func formatDelayRow(input string, rate int, ms []float64) string {
	n := len(ms)
	sorted := slices.Sorted(slices.Values(ms))
	return fmt.Sprintf("| %s | %s | %d | %.1f | %.1f | %.1f | %.1f |\n",
		input, formatThousands(rate), n, ms[0], sorted[n/2], sorted[(n-1)*9/10], sorted[n-1])
}

// timeToBlock logs a spamtrap hit while the attacker sends a SYN every millisecond. It returns the time from the log
// line to the first SYN of those that were dropped, or in.attackPeriod if none was.
func timeToBlock(t *testing.T, in *footprintInput, attacker netip.Addr) time.Duration {
	ctx, cancel := context.WithCancel(t.Context())
	var prober sync.WaitGroup
	var probes []lab.Probe
	prober.Go(func() {
		var err error
		probes, err = lab.ProbeUntil(ctx, in.topology.Net, attacker, mxAddr, time.Millisecond)
		if err != nil {
			t.Errorf("probe from %s: %v", attacker, err)
		}
	})

	time.Sleep(5*time.Millisecond + rand.N(20*time.Millisecond)) // avoid a fixed phase relative to the other lines
	logged := time.Now()
	in.writeMessage(rejection(attacker, footprintTrap))
	time.Sleep(in.attackPeriod)
	cancel()
	prober.Wait()

	droppedAt := lab.DroppedSince(probes)
	if droppedAt.IsZero() {
		return in.attackPeriod
	}
	return max(0, droppedAt.Sub(logged))
}

// An attackLog generates the Postfix messages of a dictionary attack. Ten clients are active at a time, and each is
// replaced after linesPerClient lines, so the agent keeps blocking new clients.
type attackLog struct{ lines int }

const activeClients, linesPerClient = 10, 60

// next returns the next message. Each session logs a connect, a rejection and a disconnect.
func (l *attackLog) next() string {
	// The active clients take turns, and each logs one line in a round.
	slot := l.lines % activeClients
	round := l.lines / activeClients
	l.lines++

	// Stagger the slots, so that their clients are replaced one at a time.
	round += slot * linesPerClient / activeClients
	generation := round / linesPerClient
	n := generation*activeClients + slot
	client := netip.AddrFrom4([4]byte{100, byte(128 + n>>8), byte(n), 1}) // in the n-th /24 from 100.128.0.0

	switch round % 3 {
	case 0:
		return fmt.Sprintf("connect from unknown[%s]", client)
	case 1:
		return rejection(client, fmt.Sprintf("u%d@example.org", l.lines))
	}
	return fmt.Sprintf("disconnect from unknown[%s] ehlo=1 mail=1 rcpt=0/1 quit=1 commands=3/4", client)
}

// newAttacker returns an address in the lab's attack network. Each is in its own /24, so that no network is blocked.
func (in *footprintInput) newAttacker() netip.Addr {
	in.attackers++
	a := lab.Attack4.Addr().As4()
	a[2] = byte(in.attackers)
	a[3] = 1
	return netip.AddrFrom4(a)
}

// rejection returns the message that Postfix logs when a client tries a nonexistent recipient.
func rejection(client netip.Addr, recipient string) string {
	return fmt.Sprintf("NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 <%s>: "+
		"Recipient address rejected: User unknown in local recipient table; "+
		"from=<a@example.net> to=<%[2]s> proto=ESMTP helo=<mail.example.net>", client, recipient)
}

// writeAtRate writes evenly spaced lines to all inputs, one line per write, until stop is called.
func (l *attackLog) writeAtRate(inputs []*footprintInput, rate int) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var writer sync.WaitGroup
	writer.Go(func() {
		for next := time.Now(); rate > 0 && ctx.Err() == nil; next = next.Add(time.Second / time.Duration(rate)) {
			time.Sleep(time.Until(next))
			message := l.next()
			for _, in := range inputs {
				in.writeMessage(message)
			}
		}
	})
	return func() {
		cancel()
		writer.Wait()
	}
}

// formatThousands formats a number below one million with a thousands separator, as the manual does.
func formatThousands(n int) string {
	if n < 1000 {
		return fmt.Sprint(n)
	}
	return fmt.Sprintf("%d,%03d", n/1000, n%1000)
}
