package bpf

import (
	"bytes"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf/internal/kernel"
)

// dropCapabilities removes effective capabilities until restore is called. Capabilities are per thread, so it locks the
// goroutine to a thread that it never unlocks.
func dropCapabilities(t *testing.T, capabilities ...int) (restore func()) {
	t.Helper()
	runtime.LockOSThread()
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var original [2]unix.CapUserData // 32 capabilities in each
	must(t, unix.Capget(&header, &original[0]))

	reduced := original
	for _, c := range capabilities {
		reduced[c/32].Effective &^= 1 << (c % 32)
	}
	must(t, unix.Capset(&header, &reduced[0]))
	return func() { must(t, unix.Capset(&header, &original[0])) }
}

// The errors of Open, Off and On name exactly the missing capability.
func TestErrorNamesMissingCapability(t *testing.T) {
	t.Parallel()
	requireBPF(t)
	names := map[int]string{
		unix.CAP_BPF:       "CAP_BPF",
		unix.CAP_NET_ADMIN: "CAP_NET_ADMIN",
		unix.CAP_PERFMON:   "CAP_PERFMON",
	}

	for missing := range names {
		t.Run(names[missing], func(t *testing.T) {
			pins := testPins(t)
			restore := dropCapabilities(t, missing, unix.CAP_SYS_ADMIN) // the latter could stand in for the missing one

			_, openErr := Open(Options{Pins: pins})
			must(t, os.MkdirAll(pins, 0o700))
			_, offErr := Off(pins, withoutPurge)
			_, onErr := On(pins, nil)
			restore() // for the cleanup

			for _, err := range []error{openErr, offErr, onErr} {
				wantHint(t, err, "missing "+names[missing], "privileged container", "AmbientCapabilities", "setcap")
				for capability, name := range names {
					if capability != missing && strings.Contains(err.Error(), name) {
						t.Errorf("error = %q, want no mention of %s", err, name)
					}
				}
			}
		})
	}
}

// CAP_BPF, CAP_NET_ADMIN and CAP_PERFMON are sufficient for a user other than root.
func TestOpenWorksWithMinimalCapabilities(t *testing.T) {
	// The test reruns itself through setpriv. This is the part of the child process.
	if os.Getenv("MXSHIELD_TEST_LEAST") != "" {
		s, err := Open(Options{Pins: os.Getenv("MXSHIELD_TEST_LEAST")})
		must(t, err)
		if kernel.AtLeast(6, 6) {
			_, err = s.program(tcProgramPin)
			must(t, err)
		}
		s.Close()
		return
	}

	pins := testPins(t)
	setpriv, err := exec.LookPath("setpriv")
	if err != nil {
		t.Skip("skipped: no setpriv here")
	}
	if help, _ := exec.Command(setpriv, "--help").CombinedOutput(); !bytes.Contains(help, []byte("--reuid")) {
		t.Skip("skipped: this setpriv cannot change the user")
	}

	// The directory belongs to the agent's user, here nobody (65534), as it would under systemd.
	must(t, os.Mkdir(pins, 0o700))
	must(t, os.Chown(pins, 65534, 65534))

	// Copy the test binary to a world-readable directory, because the build directory of go test may be private.
	bin, err := os.ReadFile("/proc/self/exe")
	must(t, err)
	dir, err := os.MkdirTemp("/tmp", "mxshield-test-")
	must(t, err)
	defer os.RemoveAll(dir)
	must(t, os.Chmod(dir, 0o755))
	must(t, os.WriteFile(dir+"/bpf.test", bin, 0o755))

	caps := "+bpf,+net_admin,+perfmon"
	cmd := exec.Command(setpriv, "--reuid=65534", "--regid=65534", "--clear-groups", "--bounding-set=-all,"+caps,
		"--inh-caps=-all,"+caps, "--ambient-caps=-all,"+caps,
		dir+"/bpf.test", "-test.run=^TestOpenWorksWithMinimalCapabilities$", "-test.v")
	cmd.Dir = dir
	cmd.Env = []string{"MXSHIELD_TEST_LEAST=" + pins, "PATH=" + os.Getenv("PATH")}
	out, err := cmd.CombinedOutput()
	if err != nil || !bytes.Contains(out, []byte("--- PASS: TestOpenWorksWithMinimalCapabilities")) {
		t.Errorf("the test with minimal capabilities did not pass: %v\n%s", err, out)
	}
}

func TestCheckMachineRejects32BitKernels(t *testing.T) {
	t.Parallel()
	for _, machine := range []string{"x86_64", "aarch64", "armv8l", "riscv64", "mips64"} {
		if err := checkMachineIs64Bit(machine); err != nil {
			t.Errorf("checkMachineIs64Bit(%s) = %v, want no error", machine, err)
		}
	}
	for _, machine := range []string{"i686", "i386", "armv7l", "armv6l", "armv5tel"} {
		wantHint(t, checkMachineIs64Bit(machine), machine, "64-bit kernel")
	}
}
