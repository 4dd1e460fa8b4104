//go:build linux

package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
)

// virtualMachine is a QEMU virtual machine that consists only of a kernel and an initramfs with the test binaries
// and mxshield's programs.
type virtualMachine struct {
	arch       *architecture
	qemuRoot   string // private root file system that contains QEMU
	binDir     string // output directory of buildBinaries
	runPattern string
	timeout    time.Duration
	logPath    string // file that receives the test and kernel output
	kernelPath string
	initrdPath string // path of the initramfs image

	verbose bool
}

// doneMarker is the line that the virtual machine prints after all tests. If it is missing, the test run did not
// finish.
const doneMarker = "mxshield-kernels: done"

// initScript is the init process of the virtual machine. It mounts the file systems first, because a program that uses
// BPF checks for them only once and caches the result. The console and the test output use separate serial ports, so
// that kernel messages do not interleave with test results.
//
// It is a format string. The arguments are the serial port for the output, the timeout, the -test.run flag and
// doneMarker.
const initScript = `#!/bin/sh
export PATH=/bin HOME=/ TMPDIR=/tmp MXSHIELD_TEST_CARDS=1 MXSHIELD_TEST_PROGRAMS=/tests
export MXSHIELD_TEST_STRICT=1 MXSHIELD_TEST_SLOW=1
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
mkdir -p /dev/pts /dev/shm /run /tmp
mount -t devpts devpts /dev/pts
mount -t tmpfs tmpfs /tmp
mount -t tmpfs tmpfs /run
mount -t bpf bpf /sys/fs/bpf
mount -t cgroup2 cgroup2 /sys/fs/cgroup
ip link set lo up
echo 2 >/proc/sys/net/core/fb_tunnels_only_for_init_net # or every namespace begins with gre0, sit0 and more
for m in $(cat /modules); do insmod "$m" || echo "no $m"; done
output=/dev/%s
stty -F $output raw 2>/dev/null
for t in /tests/*.test; do
	echo "PACKAGE ${t##*/}"
	(cd /tmp && "$t" -test.v -test.short -test.parallel 1 -test.skip '^TestReference' -test.timeout %s %s) 2>&1
	echo "EXIT $?"
done >$output
echo "%s" >$output
sync
sleep 1
poweroff -f
`

// findKernel returns the version and the image of the only kernel in the root file system root.
func findKernel(root string) (version, imagePath string, err error) {
	dirs, err := filepath.Glob(filepath.Join(root, "usr/lib/modules/*"))
	if err != nil || len(dirs) != 1 {
		return "", "", fmt.Errorf("found %d kernels in %s, want 1", len(dirs), root)
	}

	version = filepath.Base(dirs[0])
	imagePath = filepath.Join(dirs[0], "vmlinuz")
	if _, err := os.Stat(imagePath); err != nil {
		imagePath = filepath.Join(root, "boot/vmlinuz-"+version) // the path before Linux 7.0
	}
	return version, imagePath, nil
}

// buildInitramfs writes the initramfs for the kernel of the given version in the root file system root.
func (m *virtualMachine) buildInitramfs(root, version string) error {
	busybox, err := os.ReadFile(filepath.Join(root, "usr/bin/busybox"))
	if err != nil {
		return err
	}

	file, err := os.Create(m.initrdPath)
	if err != nil {
		return err
	}
	defer file.Close()

	// BusyBox provides the shell and all commands of initScript.
	archive := newCPIOWriter(file)
	for _, dir := range []string{"bin", "dev", "proc", "sys", "tmp", "run", "etc", "tests", "lib"} {
		archive.addDir(dir)
	}
	archive.addFile("bin/busybox", 0o755, busybox)
	for _, name := range []string{
		"sh", "mount", "mkdir", "cat", "echo", "insmod", "ip", "sync", "sleep", "poweroff", "stty", "ls", "setpriv",
	} {
		archive.addSymlink("bin/"+name, "busybox")
	}
	archive.addFile("etc/passwd", 0o644, []byte("root:x:0:0:root:/:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n"))
	archive.addFile("etc/group", 0o644, []byte("root:x:0:\nnogroup:x:65534:\n"))

	// initScript loads the modules in the order in which /modules lists them.
	modules, err := readRequiredModules(filepath.Join(root, "usr/lib/modules", version))
	if err != nil {
		return err
	}
	var list strings.Builder
	for _, mod := range modules {
		name := "lib/" + mod.name + ".ko"
		archive.addFile(name, 0o644, mod.body)
		list.WriteString("/" + name + "\n")
	}
	archive.addFile("modules", 0o644, []byte(list.String()))

	binaries, err := os.ReadDir(m.binDir)
	if err != nil {
		return err
	}
	for _, binary := range binaries {
		body, err := os.ReadFile(filepath.Join(m.binDir, binary.Name()))
		if err != nil {
			return err
		}
		archive.addFile("tests/"+binary.Name(), 0o755, body)
	}

	runFlag := ""
	if m.runPattern != "" {
		runFlag = "'-test.run=" + strings.ReplaceAll(m.runPattern, "'", `'\''`) + "'"
	}
	archive.addFile("init", 0o755, fmt.Appendf(nil, initScript, m.arch.outputTTY, m.timeout, runFlag, doneMarker))
	archive.writeTrailer()
	return archive.err
}

// run runs the tests, and restarts the virtual machine if it crashes before they begin. Such crashes happen because the
// kernel patches its own code during boot, and QEMU occasionally lets one CPU execute code that another has only partly
// written.
func (m *virtualMachine) run(ctx context.Context) (results []testResult, err error) {
	ctx, cancel := context.WithTimeout(ctx, m.timeout)
	defer cancel()

	const maxBoots = 3
	for range maxBoots {
		var started bool
		results, started, err = m.runOnce(ctx)
		crashedDuringBoot := err != nil && !started && ctx.Err() == nil
		if !crashedDuringBoot {
			break
		}
	}
	return results, err
}

// qemuArgs returns the arguments of the emulator, which writes the test output to descriptor 3 and inherits the tap
// device as descriptor 4.
func (m *virtualMachine) qemuArgs() []string {
	const kernelArgs = " loglevel=5 panic=-1 softlockup_panic=1 watchdog_thresh=60 mitigations=off random.trust_cpu=on"

	return slices.Concat(m.arch.qemuArgs, nicArgs(), tapNICArgs(4), []string{
		// Some tests need two CPUs. The CPUs share one emulator thread, because with separate threads one CPU can
		// execute code that the other is patching, and then hang or crash on the temporary int3 breakpoint.
		"-accel", "tcg,thread=single", "-smp", "2", "-m", "3000",
		"-nodefaults", "-no-user-config", "-display", "none", "-no-reboot",
		"-kernel", m.kernelPath, "-initrd", m.initrdPath,
		"-append", m.arch.kernelArgs + kernelArgs,
		"-chardev", "file,id=console,path=" + m.logPath + ".console",
		"-chardev", "file,id=output,path=/dev/fd/3",
	})
}

// runOnce boots the virtual machine and waits until it exits or the timeout expires.
func (m *virtualMachine) runOnce(ctx context.Context) (results []testResult, started bool, err error) {
	log, err := os.Create(m.logPath)
	if err != nil {
		return nil, false, err
	}
	defer log.Close()

	testOutput, pipeWriter, err := os.Pipe()
	if err != nil {
		return nil, false, err
	}
	defer testOutput.Close()
	defer pipeWriter.Close()

	server, err := startTapServer()
	if err != nil {
		return nil, false, err
	}
	defer server.close()

	cmd, err := qemuCommand(ctx, m.qemuRoot, m.arch.qemu, m.qemuArgs())
	if err != nil {
		return nil, false, err
	}

	cmd.ExtraFiles = []*os.File{pipeWriter, server.tap} // descriptors 3 and 4
	cmd.Stdout = log
	cmd.Stderr = log
	if err := cmd.Start(); err != nil {
		return nil, false, err
	}
	pipeWriter.Close() // so that the pipe reaches its end when QEMU exits

	var output io.Writer = log
	if m.verbose {
		output = io.MultiWriter(log, os.Stderr)
	}
	results, started, done := parseTestOutput(io.TeeReader(testOutput, output))
	exitErr := cmd.Wait()

	// Move the kernel's messages to the end of the log, however the machine has ended.
	if console, err := os.ReadFile(m.logPath + ".console"); err == nil {
		fmt.Fprintf(log, "\nKernel console:\n%s", console)
		os.Remove(m.logPath + ".console")
	}

	switch {
	case ctx.Err() != nil:
		return results, started, fmt.Errorf("aborted (time limit %s): %w", hint.Duration(m.timeout), ctx.Err())
	case exitErr != nil:
		return results, started, fmt.Errorf("%s: %w", m.arch.qemu, exitErr)
	case !done:
		return results, started, errIncompleteRun
	}
	return results, started, nil
}

type testStatus string

const (
	passed  testStatus = "PASS"
	failed  testStatus = "FAIL"
	skipped testStatus = "SKIP"
)

// testResult is the outcome of one top-level test.
type testResult struct {
	name   string
	status testStatus
}

var resultLine = regexp.MustCompile(`^--- (PASS|FAIL|SKIP): (\S+)`)

// parseTestOutput parses the machine's test output. started reports whether the tests began, and done whether all of
// them ran to completion. A test binary that exits with an error but no failed test (a crash) counts as one failure.
//
// initScript frames the output of each test binary with two lines:
//
//	PACKAGE bpf.test
//	=== RUN   TestA
//	--- PASS: TestA (0.00s)
//	EXIT 0
func parseTestOutput(r io.Reader) (results []testResult, started, done bool) {
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, 1<<20)
	pkg := ""
	runningTest := ""
	failuresInPackage := 0

	for lines.Scan() {
		line := strings.TrimRight(lines.Text(), "\r")
		if match := resultLine.FindStringSubmatch(line); match != nil {
			result := testResult{name: match[2], status: testStatus(match[1])}
			results = append(results, result)
			if result.status == failed {
				failuresInPackage++
			}
			runningTest = ""
		}

		if name, ok := strings.CutPrefix(line, "=== RUN   "); ok && !strings.Contains(name, "/") {
			runningTest = name
		}
		if name, ok := strings.CutPrefix(line, "PACKAGE "); ok {
			pkg = name
			failuresInPackage = 0
			started = true
		}
		if code, ok := strings.CutPrefix(line, "EXIT "); ok && code != "0" && failuresInPackage == 0 {
			crash := fmt.Sprintf("%s, exit code %s, %s", pkg, code, runningTest)
			results = append(results, testResult{name: crash, status: failed})
		}
		done = done || line == doneMarker
	}

	_, _ = io.Copy(io.Discard, r) // if the scanner has stopped early, QEMU must not block on a full pipe
	return results, started, done
}
