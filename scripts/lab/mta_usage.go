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

// Usage is what a mail server takes of its host.
type Usage struct {
	CPU   time.Duration // of all its processes since it started, those that have ended included
	SMTPD int           // processes that serve a client, or wait for one
}

// Usage of Postfix, with its Dovecot.
func (p *Postfix) Usage() (u Usage, err error) {
	space, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/pid", p.cmd.Process.Pid))
	if err != nil {
		return u, err
	}
	for _, name := range dirNames("/proc") {
		pid, err := strconv.Atoi(name)
		if err != nil {
			continue
		}
		if s, err := os.Readlink("/proc/" + name + "/ns/pid"); err != nil || s != space {
			continue
		}
		// What has ended since is in its parent's account.
		if cpu, err := ProcessCPU(pid); err == nil {
			u.CPU += cpu
		}
		if comm, err := os.ReadFile("/proc/" + name + "/comm"); err == nil && string(bytes.TrimSpace(comm)) == "smtpd" {
			u.SMTPD++
		}
	}
	return u, nil
}

// MachineCPU is what all processes of the machine have used, the kernel's work for the network aside.
func MachineCPU() (sum time.Duration, err error) {
	stat, err := os.ReadFile("/proc/stat")
	if err != nil {
		return 0, err
	}
	line, _, _ := strings.Cut(string(stat), "\n")
	fields := strings.Fields(line) // cpu user nice system ..., in ticks as ProcessCPU's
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
