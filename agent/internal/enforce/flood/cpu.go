package flood

import (
	"os"
	"strconv"
	"strings"
)

// cpuTimes holds the cumulative total and idle CPU time from /proc/stat.
type cpuTimes struct{ total, idle uint64 }

// idleFraction returns the fraction of CPU time that was idle since the last call, from 0 to 1. It returns 0 if that
// cannot be determined.
func (c *cpuTimes) idleFraction() float64 {
	b, err := os.ReadFile("/proc/stat")
	if err != nil {
		return 0
	}
	line, _, _ := strings.Cut(string(b), "\n")
	now, ok := parseCPUTimes(line)
	if !ok {
		return 0
	}
	all, rest := now.total-c.total, now.idle-c.idle
	if all == 0 || now.idle < c.idle { // the kernel's iowait counter can decrease
		rest, all = 0, 1
	}
	*c = now
	return float64(rest) / float64(all)
}

// parseCPUTimes parses the first line of /proc/stat: "cpu", followed by user, nice, system, idle, iowait, irq, softirq
// and steal (see proc_stat(5)).
func parseCPUTimes(line string) (c cpuTimes, ok bool) {
	fields := strings.Fields(line)
	if len(fields) < 9 || fields[0] != "cpu" {
		return c, false
	}
	for i, text := range fields[1:9] {
		n, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			return c, false
		}
		if c.total += n; i == 3 || i == 4 {
			c.idle += n
		}
	}
	return c, true
}
