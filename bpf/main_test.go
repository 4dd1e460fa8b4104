package bpf

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf/internal/kernel"
	"github.com/mxshield/mxshield/bpf/internal/nettest"
	"github.com/mxshield/mxshield/bpf/internal/nic"
	"github.com/mxshield/mxshield/scripts/testenv"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

const bpffs = "/sys/fs/bpf"

var must = nettest.Must

// These name positional arguments of the package's functions.
const (
	withPurge, withoutPurge = true, false // for Off
	scopeException          = 0           // for Set: the prefix is an exception to wider blocks
	ownNamespace            = -1          // for SetListenerNamespace and ProcessProbe.State
)

// noExpiry is the expiry time of a permanent entry.
var noExpiry time.Time

// permanentBlock is the packed expiry and scope of a permanent block of all ports, as the tables store it.
const permanentBlock = timeNoExpiry<<timeShift | uint32(ScopeAll)

// The tests are parallel, unless they change a global variable such as nic.Drivers, start a process, or depend on the
// packet rate or the clock.

// TestMain provides a bpf file system. If none is mounted, it reruns the tests in a private mount namespace and mounts
// one there, leaving the host unchanged.
func TestMain(m *testing.M) {
	const marker = "MXSHIELD_TEST_OWN_MOUNTS"
	if checkBPFFS(bpffs) != nil && testenv.Kernel.IsMet() {
		if os.Getenv(marker) == "" {
			exitAfterRerun(marker + "=1")
		} else {
			mountBPFFS()
		}
	}

	nic.Drivers["veth"] = nic.Driver{} // tests use veths in place of real NICs
	os.Exit(m.Run())
}

// exitAfterRerun runs the tests in a new mount namespace, with a further environment variable, and exits with their
// status. It returns only if they cannot be started.
func exitAfterRerun(variable string) {
	cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
	cmd.Env = append(os.Environ(), variable)
	cmd.Stdin = os.Stdin
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}

	err := cmd.Run()
	if cmd.ProcessState != nil {
		os.Exit(cmd.ProcessState.ExitCode())
	}
	fmt.Fprintln(os.Stderr, "cannot make a mount namespace:", err)
}

func mountBPFFS() {
	errPrivate := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "")
	errMount := unix.Mount("bpf", bpffs, "bpf", 0, "")
	if err := errors.Join(errPrivate, errMount); err != nil {
		fmt.Fprintln(os.Stderr, "cannot mount a bpf file system:", err)
	}
}

// realVeth is the description of the veth driver that TestMain replaces.
var realVeth = nic.Drivers["veth"]

// restoreVethDrawback makes Auto avoid native XDP on veths, as in production, until the test ends.
func restoreVethDrawback(t testing.TB) {
	nic.Drivers["veth"] = realVeth
	t.Cleanup(func() { nic.Drivers["veth"] = nic.Driver{} })
}

// requireBPF skips the test if BPF cannot be used.
func requireBPF(t testing.TB) {
	t.Helper()
	testenv.Require(t, testenv.Kernel)
	if err := checkBPFFS(bpffs); err != nil {
		t.Fatal(err)
	}
}

func requireTCX(t testing.TB) {
	t.Helper()
	if !kernel.AtLeast(6, 6) {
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
		if _, err := removeHooks(pinDirectory{name: dir}); err != nil {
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
	opts.MaxExact = cmp.Or(opts.MaxExact, 1024)
	opts.MaxCIDRs = cmp.Or(opts.MaxCIDRs, 1024)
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

// setPermanent adds an entry that never expires.
func setPermanent(t testing.TB, s *Shield, prefix string, scope uint8) {
	t.Helper()
	must(t, s.Set(netip.MustParsePrefix(prefix), scope, noExpiry))
}

// forceNewGeneration makes a shield replace its maps and programs, as it does when a table grows.
func forceNewGeneration(t testing.TB, s *Shield) {
	t.Helper()
	must(t, s.growTable(familyV4, 0))
}

// runMaintenance makes a shield collect large drop counts and resize its tables, which are side effects of
// ClockStepped.
func runMaintenance(s *Shield) { s.ClockStepped() }

// pick returns a random one of the choices.
func pick[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

// xdpProgram returns the XDP program of a shield.
func xdpProgram(s *Shield) *ebpf.Program { return s.tables.gen.progs[xdpProgramPin] }

// repeatInBackground calls f in another goroutine until it fails or stop is called. stop returns the error of f, and
// may be called more than once.
func repeatInBackground(f func() error) (stop func() error) {
	var isStopped atomic.Bool
	done := make(chan error, 1)
	go func() {
		var err error
		for err == nil && !isStopped.Load() {
			err = f()
		}
		done <- err
	}()

	return sync.OnceValue(func() error {
		isStopped.Store(true)
		return <-done
	})
}

// mustCounters returns the packet counts of a shield.
func mustCounters(t testing.TB, s *Shield) Counters {
	t.Helper()
	counters, err := s.Counters()
	must(t, err)
	return counters
}

// mustLookup returns the entry for exactly p, which must exist.
func mustLookup(t testing.TB, s *Shield, p netip.Prefix) Rule {
	t.Helper()
	r, found, err := s.Lookup(p)
	if err != nil || !found {
		t.Fatalf("Lookup(%s) = _, %t, %v; want an entry", p, found, err)
	}
	return r
}

// testWriter writes to the log of a test.
type testWriter struct{ t testing.TB }

func (w testWriter) Write(p []byte) (int, error) {
	w.t.Logf("%s", p)
	return len(p), nil
}

// eventually waits until f returns true, and ends the test if that takes more than a minute.
func eventually(t testing.TB, what string, f func() bool) {
	t.Helper()
	deadline := time.Now().Add(time.Minute)
	for !f() {
		if time.Now().After(deadline) {
			t.Fatalf("timed out after a minute waiting until %s", what)
		}
		time.Sleep(time.Millisecond)
	}
}

// wantHint checks that err has a hint, and that its message or its hint contains each of the words.
func wantHint(t *testing.T, err error, words ...string) {
	t.Helper()
	if err == nil {
		t.Fatalf("no error; want one with %q", words)
	}

	var hinted interface{ HintText() string }
	text := err.Error()
	if !errors.As(err, &hinted) {
		t.Errorf("no hint: %v", err)
	} else {
		text += "\nhint: " + hinted.HintText()
	}

	for _, word := range words {
		if !strings.Contains(text, word) {
			t.Errorf("%q is not in: %s", word, text)
		}
	}
	t.Log("error:", text)
}
