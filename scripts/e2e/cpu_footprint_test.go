//go:build linux

package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
)

// TestCPUFootprintComparedWithRelease020 measures the CPU usage of the current agent and of release 0.2.0. Both follow
// identical logs at the same time, and then replay a log alternately.
func TestCPUFootprintComparedWithRelease020(t *testing.T) {
	if os.Getenv("MXSHIELD_FOOTPRINT") == "" {
		t.Skip("skipped: make footprint runs it")
	}
	rigs := map[string]*rig{}
	builds := []string{requireRelease(t, release020), binDir}
	for _, programs := range builds {
		l, err := lab.New()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { l.Close() })
		top, err := l.StandardTopology()
		if err != nil {
			t.Fatal(err)
		}
		r := newRigOnHost(t, top, 0, l.Dir(), "")
		r.binDir = programs
		r.writeConfig("logs: [{file: " + r.dir + "/mail.log}]\nown_domains: [example.org]\n")
		r.appendLogLine(0)
		r.start()
		rigs[programs] = r
	}
	time.Sleep(5 * time.Second) // let the startup work finish
	table := "| Log lines per second | CPU seconds per minute, 0.2.0 | Wakeups per second, 0.2.0 | CPU seconds per minute | Wakeups per second |\n|---|---|---|---|---|\n"
	sent := 0
	for _, rate := range []int{0, 5, 50, 3000} {
		var before [2]cpuUsage
		for i, p := range builds {
			before[i] = rigs[p].readCPUUsage()
		}
		startTime, duration := time.Now(), 30*time.Second
		for n := 0; time.Since(startTime) < duration; {
			for ; n < int(time.Since(startTime).Seconds()*float64(rate)); n++ {
				for _, p := range builds {
					rigs[p].appendLogLine(sent)
				}
				sent++
			}
			time.Sleep(300 * time.Microsecond)
		}
		table += "| " + formatThousands(rate) + " |"
		for i, p := range builds {
			u, s := rigs[p].readCPUUsage(), time.Since(startTime).Seconds()
			table += fmt.Sprintf(" %.2f | %.0f |", (u.cpu-before[i].cpu).Seconds()*60/s, float64(u.wakeups-before[i].wakeups)/s)
		}
		table += "\n"
	}
	for _, r := range rigs {
		r.stop()
	}
	fmt.Println(table + "\n" + compareReplayCPU(rigs, builds))
}

// appendLogLine appends the n-th rejection to the mail log, creating the file if necessary. The lines cycle through
// 3,000 source addresses.
func (r *rig) appendLogLine(n int) {
	f, err := os.OpenFile(r.dir+"/mail.log", os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		r.t.Fatal(err)
	}
	defer f.Close()
	fmt.Fprintf(f, "%s mx1 postfix/smtpd[%d]: NOQUEUE: reject: RCPT from unknown[198.18.%d.%d]: 550 5.1.1 <u%d@example.org>: Recipient address rejected: "+
		"User unknown in local recipient table; from=<a@example.net> to=<u%d@example.org> proto=ESMTP helo=<x>\n",
		time.Now().Format("2006-01-02T15:04:05.000000-07:00"), 1000+n%3000, n%3000/250, n%250+1, n, n)
}

type cpuUsage struct {
	cpu     time.Duration
	wakeups int
}

var voluntarySwitchesRE = regexp.MustCompile(`(?m)^voluntary_ctxt_switches:\s*(\d+)`)

func (r *rig) readCPUUsage() (u cpuUsage) {
	var err error
	if u.cpu, err = lab.ProcessCPU(r.agent.Process.Pid); err != nil {
		r.t.Fatal(err)
	}
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", r.agent.Process.Pid))
	for _, path := range threads {
		if m := voluntarySwitchesRE.FindStringSubmatch(readFile(r.t, path)); m != nil {
			n, _ := strconv.Atoi(m[1])
			u.wakeups += n
		}
	}
	return u
}

// compareReplayCPU replays a synthetic log alternately with both builds, and returns a summary of the lowest CPU time
// of each.
func compareReplayCPU(rigs map[string]*rig, builds []string) string {
	t := rigs[builds[0]].t
	path := filepath.Join(t.TempDir(), "mail.log")
	if out, err := exec.Command("go", "run", "github.com/mxshield/mxshield/scripts/loggen", "-lines", "1000000", "-o", path).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	took := map[string][]float64{}
	for range 7 {
		for _, p := range builds {
			cmd := exec.Command(filepath.Join(p, "mxshield-agent"), "--config", rigs[p].dir+"/conf.yaml", "replay", "-o", "json", path)
			if _, err := cmd.Output(); err != nil {
				t.Fatal(err)
			}
			took[p] = append(took[p], (cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Seconds())
		}
	}
	return fmt.Sprintf("CPU time to replay one million lines: %.2f s with 0.2.0, %.2f s with this build", slices.Min(took[builds[0]]), slices.Min(took[builds[1]]))
}
