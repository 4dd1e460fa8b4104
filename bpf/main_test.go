package bpf

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/features"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/testenv"
)

const bpffs = "/sys/fs/bpf"

// TestMain provides a bpf file system. If none is mounted, it reruns the tests in a private mount namespace and mounts
// one there, leaving the host unchanged.
func TestMain(m *testing.M) {
	const marker = "MXSHIELD_TEST_OWN_MOUNTS"
	if checkBPFFS(bpffs) != nil && testenv.Kernel.IsMet() {
		if os.Getenv(marker) == "" {
			cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
			cmd.Env = append(os.Environ(), marker+"=1")
			cmd.Stdin = os.Stdin
			cmd.Stdout = os.Stdout
			cmd.Stderr = os.Stderr
			cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
			err := cmd.Run()
			var exit *exec.ExitError
			switch {
			case errors.As(err, &exit):
				os.Exit(exit.ExitCode())
			case err != nil:
				fmt.Fprintln(os.Stderr, "cannot make a mount namespace:", err)
			default:
				os.Exit(0)
			}
		} else if err := errors.Join(
			unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""),
			unix.Mount("bpf", bpffs, "bpf", 0, ""),
		); err != nil {
			fmt.Fprintln(os.Stderr, "cannot mount a bpf file system:", err)
		}
	}
	drivers["veth"] = driver{} // tests use veths in place of real NICs
	os.Exit(m.Run())
}

var realVeth = drivers["veth"]

// restoreVethDrawback makes Auto avoid native XDP on veths, as in production, until the test ends.
func restoreVethDrawback(t testing.TB) {
	drivers["veth"] = realVeth
	t.Cleanup(func() { drivers["veth"] = driver{} })
}

// requireBPF skips the test if BPF cannot be used.
func requireBPF(t testing.TB) {
	t.Helper()
	testenv.Require(t, testenv.Kernel)
	if err := checkBPFFS(bpffs); err != nil {
		t.Fatal(err)
	}
}

// haveTCX reports whether the kernel has the tcx hook.
func haveTCX() bool {
	v, err := features.LinuxVersionCode()
	return err == nil && v >= 6<<16|6<<8
}

func requireTCX(t testing.TB) {
	t.Helper()
	if !haveTCX() {
		t.Skip("skipped: tcx needs kernel 6.6")
	}
}

var pinCount atomic.Int32

// testPins returns the path of a pin directory that does not exist yet and is removed after the test.
func testPins(t testing.TB) string {
	t.Helper()
	requireBPF(t)
	dir := filepath.Join(bpffs, fmt.Sprintf("mxshield-test-%d-%d", os.Getpid(), pinCount.Add(1)))
	t.Cleanup(func() {
		if _, err := removeHooks(dir); err != nil {
			t.Logf("detach: %v", err)
		}
		if err := os.RemoveAll(dir); err != nil {
			t.Errorf("clean up: %v", err)
		}
	})
	return dir
}

// openTestShield opens a small shield that is closed when the test ends.
func openTestShield(t testing.TB, opts Options) *Shield {
	t.Helper()
	if opts.Pins == "" {
		opts.Pins = testPins(t)
	}
	if opts.MaxExact == 0 {
		opts.MaxExact = 1024
	}
	if opts.MaxCIDRs == 0 {
		opts.MaxCIDRs = 1024
	}
	if opts.Interfaces == nil {
		opts.Interfaces = []string{"none"}
	}
	if opts.Log == nil {
		opts.Log = slog.New(slog.NewTextHandler(testWriter{t}, nil))
	}
	s, err := Open(opts)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	return s
}

// xdpProgram returns the XDP program of a shield.
func xdpProgram(s *Shield) *ebpf.Program { return s.tables.gen.progs[xdpProgramPin] }

type testWriter struct{ t testing.TB }

func (w testWriter) Write(p []byte) (int, error) {
	w.t.Logf("%s", p)
	return len(p), nil
}
