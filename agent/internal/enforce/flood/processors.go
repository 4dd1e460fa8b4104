package flood

import (
	"os"
	"strconv"
	"strings"
)

// processors tells how busy the processors are.
type processors struct{ all, rest uint64 }

// idle returns how much of the processors was idle since the last call, 0 to 1. It is 0 if that cannot be told.
func (c *processors) idle() float64 {
	b, err := os.ReadFile("/proc/stat")
	if err != nil {
		return 0
	}
	line, _, _ := strings.Cut(string(b), "\n")
	now, ok := parseProcessors(line)
	if !ok {
		return 0
	}
	all, rest := now.all-c.all, now.rest-c.rest
	if all == 0 || now.rest < c.rest { // iowait may go back
		rest, all = 0, 1
	}
	*c = now
	return float64(rest) / float64(all)
}

// parseProcessors reads the first line of /proc/stat: "cpu", then user, nice, system, idle, iowait, irq, softirq, steal (proc_stat(5)).
func parseProcessors(line string) (c processors, ok bool) {
	fields := strings.Fields(line)
	if len(fields) < 9 || fields[0] != "cpu" {
		return c, false
	}
	for i, text := range fields[1:9] {
		n, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			return c, false
		}
		if c.all += n; i == 3 || i == 4 {
			c.rest += n
		}
	}
	return c, true
}
