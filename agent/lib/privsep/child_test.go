package privsep

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/testenv"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

const childEnvVar = "MXSHIELD_TEST_INSIDE"

// A child of an agent with capabilities has none, except that journalctl keeps CAP_DAC_READ_SEARCH.
func TestChildDropsCapabilities(t *testing.T) {
	if os.Getenv(childEnvVar) != "" {
		checkChildCapabilities(t)
		return
	}
	testenv.Require(t, testenv.Kernel)

	// Run this test again, as an unprivileged user with ambient capabilities.
	binary, err := os.ReadFile("/proc/self/exe")
	if err != nil {
		t.Fatal(err)
	}
	dir, err := os.MkdirTemp("", "mxshield-test-") // t.TempDir is not accessible to other users
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	self := filepath.Join(dir, "test")
	if err := errors.Join(os.Chmod(dir, 0o755), os.WriteFile(self, binary, 0o755)); err != nil {
		t.Fatal(err)
	}

	cmd := exec.Command(self, "-test.run=^TestChildDropsCapabilities$", "-test.v")
	cmd.Env = append(os.Environ(), childEnvVar+"=1")
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Credential:  &syscall.Credential{Uid: unprivilegedID, Gid: unprivilegedID},
		AmbientCaps: []uintptr{unix.CAP_DAC_READ_SEARCH, unix.CAP_NET_ADMIN},
	}
	out, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "--- PASS") {
		t.Errorf("the unprivileged test returned %v, want it to pass:\n%s", err, out)
	}
}

// checkChildCapabilities runs sed under its own name and as journalctl, and lets it print its effective capabilities.
func checkChildCapabilities(t *testing.T) {
	journalctl := filepath.Join(t.TempDir(), "journalctl")
	if err := os.Symlink("/bin/sed", journalctl); err != nil {
		t.Fatal(err)
	}

	const printCapEff = `s/^CapEff:\s*0*\(.\)/\1/p` // a hexadecimal mask, without leading zeros
	for program, want := range map[string]string{
		"sed":      "0",
		journalctl: fmt.Sprintf("%x", 1<<unix.CAP_DAC_READ_SEARCH),
	} {
		out, err := Command(t.Context(), program, "-n", printCapEff, "/proc/self/status").Output()
		if err != nil {
			t.Fatalf("run %s: %v", program, err)
		}
		if got := strings.TrimSpace(string(out)); got != want {
			t.Errorf("%s has the capabilities %q, want %q", program, got, want)
		}
	}
}

// Commands run in the C locale, and a missing program is an error.
func TestCommandUsesCLocale(t *testing.T) {
	out, err := Command(t.Context(), "sh", "-c", "echo $LC_ALL").Output()
	if err != nil {
		t.Fatalf("run sh: %v", err)
	}
	if string(out) != "C\n" {
		t.Errorf("the child printed LC_ALL as %q, want C", out)
	}

	if err := Command(t.Context(), "/no/such/program").Run(); err == nil {
		t.Error("running a missing program returned no error")
	}
}
