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

// The error names exactly the missing capability. Capabilities are per thread, so the test drops them on a locked
// thread that it never unlocks.
func TestErrorNamesMissingCapability(t *testing.T) {
	requireBPF(t)
	names := map[int]string{
		unix.CAP_BPF:       "CAP_BPF",
		unix.CAP_NET_ADMIN: "CAP_NET_ADMIN",
		unix.CAP_PERFMON:   "CAP_PERFMON",
	}

	for missing := range names {
		t.Run(names[missing], func(t *testing.T) {
			pins := testPins(t)
			runtime.LockOSThread()
			hdr := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
			var was, data [2]unix.CapUserData
			must(t, unix.Capget(&hdr, &was[0]))
			data = was
			for _, c := range []int{missing, unix.CAP_SYS_ADMIN} {
				data[c/32].Effective &^= 1 << (c % 32)
			}
			must(t, unix.Capset(&hdr, &data[0]))

			_, openErr := Open(Options{Pins: pins})
			must(t, os.MkdirAll(pins, 0o700))
			_, offErr := Off(pins, false)
			_, onErr := On(pins, nil)
			must(t, unix.Capset(&hdr, &was[0])) // restores the capabilities for the cleanup

			for _, err := range []error{openErr, offErr, onErr} {
				wantHint(t, err, "missing "+names[missing], "AmbientCapabilities", "setcap")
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

	// The directory belongs to the agent's user, as it would under systemd.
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
	for machine, ok := range map[string]bool{
		"x86_64": true, "aarch64": true, "armv8l": true, "riscv64": true, "mips64": true,
		"i686": false, "i386": false, "armv7l": false, "armv6l": false, "armv5tel": false,
	} {
		if err := checkMachineIs64Bit(machine); ok != (err == nil) {
			t.Errorf("checkMachineIs64Bit(%s) = %v, want success: %t", machine, err, ok)
		} else if !ok {
			wantHint(t, err, machine, "64-bit kernel")
		}
	}
}
