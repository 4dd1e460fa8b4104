//go:build linux

package lab

import (
	"bytes"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"
)

// Usage describes the resource usage of a mail server.
type Usage struct {
	CPU   time.Duration // CPU time of all server processes since startup, including terminated ones
	SMTPD int           // number of smtpd processes, busy or idle

	PostscreenCPU time.Duration // part of CPU that the running postscreen and dnsblog processes have used
}

// Usage returns the combined resource usage of Postfix and its Dovecot.
func (p *Postfix) Usage() (Usage, error) { return p.usage() }

// usage returns the resource usage of all processes in the server's PID namespace.
func (s *server) usage() (u Usage, err error) {
	space, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/pid", s.cmd.Process.Pid))
	if err != nil {
		return u, err
	}
	for _, name := range dirNames("/proc") {
		pid, err := strconv.Atoi(name)
		if err != nil {
			continue
		}
		if other, err := os.Readlink("/proc/" + name + "/ns/pid"); err != nil || other != space {
			continue
		}
		// The CPU time of a process that has exited is included in that of its parent.
		cpu, err := ProcessCPU(pid)
		if err != nil {
			continue
		}
		u.CPU += cpu
		comm, _ := os.ReadFile("/proc/" + name + "/comm")
		switch string(bytes.TrimSpace(comm)) {
		case "smtpd":
			u.SMTPD++
		case "postscreen", "dnsblog":
			u.PostscreenCPU += cpu
		}
	}
	return u, nil
}

// MachineCPU returns the CPU time used by all processes on the machine, excluding the kernel's network processing.
func MachineCPU() (sum time.Duration, err error) {
	stat, err := os.ReadFile("/proc/stat")
	if err != nil {
		return 0, err
	}
	line, _, _ := strings.Cut(string(stat), "\n")
	fields := strings.Fields(line) // the line is "cpu user nice system ...", in 10 ms ticks
	if len(fields) < 4 {
		return 0, fmt.Errorf("short first line in /proc/stat: %q", line)
	}
	for _, s := range fields[1:4] {
		n, err := strconv.Atoi(s)
		if err != nil {
			return 0, err
		}
		sum += time.Duration(n) * 10 * time.Millisecond
	}
	return sum, nil
}
