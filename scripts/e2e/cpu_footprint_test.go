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

// TestCPUFootprintComparedWithRelease030 runs the current agent and release 0.3.0 side by side on identical logs, with
// each kind of input. It prints their resource usage and the time that they take to block an attacker.
func TestCPUFootprintComparedWithRelease030(t *testing.T) {
	if os.Getenv("MXSHIELD_FOOTPRINT") == "" {
		t.Skip("needs an idle machine (sudo make footprint bench-housekeeping)")
	}

	old := requireRelease(t, release030)
	inputs := []*footprintInput{startFileInput(t, old), startSyslogInput(t, old), startJournalInput(t, old)}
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

	fmt.Printf("Each cell shows 0.3.0 / this checkout. CPU time is for %.0f seconds and includes child processes.\n\n",
		usagePeriod.Seconds())
	fmt.Println("| Input | Lines per second | CPU seconds | Ratio | µs per line | Wake-ups per second | Resident MB |")
	fmt.Println("|---|---|---|---|---|---|---|")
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

// measureUsage returns a table row for each input with the resources that its agents use during usagePeriod.
func measureUsage(inputs []*footprintInput, rate int) (rows []string) {
	read := func() (all [][2]processUsage) {
		for _, in := range inputs {
			old := readUsage(in.rigs[0].agent.Process.Pid)
			current := readUsage(in.rigs[1].agent.Process.Pid)
			all = append(all, [2]processUsage{old, current})
		}
		return all
	}

	before := read()
	time.Sleep(usagePeriod)
	after := read()

	for i, in := range inputs {
		var cpu, wakeups [2]float64
		for build := range in.rigs {
			cpu[build] = (after[i][build].cpu - before[i][build].cpu).Seconds()
			wakeups[build] = float64(after[i][build].wakeups-before[i][build].wakeups) / usagePeriod.Seconds()
		}
		perLine := "-"
		if lines := float64(rate) * usagePeriod.Seconds(); lines > 0 {
			perLine = fmt.Sprintf("%.0f / %.0f", cpu[0]*1e6/lines, cpu[1]*1e6/lines)
		}

		row := fmt.Sprintf("| %s | %s | %.3f / %.3f | %.2f | %s | %.0f / %.0f | %d / %d |\n",
			in.name, formatThousands(rate), cpu[0], cpu[1], cpu[1]/cpu[0], perLine,
			wakeups[0], wakeups[1], after[i][0].residentKB>>10, after[i][1].residentKB>>10)
		rows = append(rows, row)
	}
	return rows
}

// measureTimeToBlock logs spamtrap hits, each of which causes a block, and returns a table row for each input with the
// time until its agents drop the attacker's packets.
func measureTimeToBlock(t *testing.T, inputs []*footprintInput, rate int) []string {
	rows := make([]string, len(inputs))
	var all sync.WaitGroup
	for i, in := range inputs {
		all.Go(func() {
			var ms [2][]float64
			for start := time.Now(); time.Since(start) < attackPhase; {
				for build, delay := range timeToBlock(t, in, in.newAttacker()) {
					ms[build] = append(ms[build], delay.Seconds()*1000)
				}
			}

			n := len(ms[0])
			rows[i] = fmt.Sprintf("| %s | %s | %d | %.1f / %.1f |",
				in.name, formatThousands(rate), n, ms[0][0], ms[1][0])
			slices.Sort(ms[0])
			slices.Sort(ms[1])
			for _, rank := range []int{n / 2, (n - 1) * 9 / 10, n - 1} {
				rows[i] += fmt.Sprintf(" %.1f / %.1f |", ms[0][rank], ms[1][rank])
			}
			rows[i] += "\n"
		})
	}
	all.Wait()
	return rows
}

// timeToBlock logs a spamtrap hit while the attacker sends a SYN every millisecond to each agent's host. It returns the
// time from the log line to the first SYN of those that were dropped, or in.attackPeriod if none was.
func timeToBlock(t *testing.T, in *footprintInput, attacker netip.Addr) (delays [2]time.Duration) {
	ctx, cancel := context.WithCancel(t.Context())
	var all sync.WaitGroup
	var probes [2][]lab.Probe
	for build, r := range in.rigs {
		all.Go(func() {
			var err error
			probes[build], err = lab.ProbeUntil(ctx, r.topology.Net, attacker, mxAddr, time.Millisecond)
			if err != nil {
				t.Errorf("probe from %s: %v", attacker, err)
			}
		})
	}

	time.Sleep(5*time.Millisecond + rand.N(20*time.Millisecond)) // avoid a fixed phase relative to the other lines
	logged := time.Now()
	in.write(rejection(attacker, footprintTrap))
	time.Sleep(in.attackPeriod)
	cancel()
	all.Wait()

	for build := range probes {
		delays[build] = in.attackPeriod
		if at := lab.DroppedSince(probes[build]); !at.IsZero() {
			delays[build] = max(0, at.Sub(logged))
		}
	}
	return delays
}

// An attackLog generates the Postfix messages of a dictionary attack. Ten clients are active at a time, and each is
// replaced after linesPerClient lines, so the agent keeps blocking new clients.
type attackLog struct{ lines int }

const activeClients, linesPerClient = 10, 60

// next returns the next message. Each session logs a connect, a rejection and a disconnect.
func (l *attackLog) next() string {
	slot := l.lines % activeClients
	round := l.lines / activeClients
	l.lines++
	round += slot * linesPerClient / activeClients // replace the clients one at a time
	n := round/linesPerClient*activeClients + slot
	client := netip.AddrFrom4([4]byte{100, byte(128 + n>>8), byte(n), 1})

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
				in.write(message)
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
