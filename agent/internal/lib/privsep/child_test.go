package privsep

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/testenv"
)

const childEnvVar = "MXSHIELD_TEST_INSIDE"

// A child of an agent with capabilities has none, except that journalctl keeps CAP_DAC_READ_SEARCH.
func TestChildDropsCapabilities(t *testing.T) {
	if os.Getenv(childEnvVar) != "" {
		journalctl := filepath.Join(t.TempDir(), "journalctl")
		if err := os.Symlink("/bin/sed", journalctl); err != nil {
			t.Fatal(err)
		}
		for program, want := range map[string]string{"sed": "0", journalctl: "4"} { // 1<<CAP_DAC_READ_SEARCH
			out, err := Command(t.Context(), program, "-n", `s/^CapEff:\s*0*\(.\)/\1/p`, "/proc/self/status").Output()
			if got := strings.TrimSpace(string(out)); err != nil || got != want {
				t.Errorf("%s has the capabilities %q, %v", program, got, err)
			}
		}
		return
	}
	testenv.Require(t, testenv.Kernel)
	text, err := os.ReadFile("/proc/self/exe")
	if err != nil {
		t.Fatal(err)
	}
	dir, err := os.MkdirTemp("", "mxshield-test-") // t.TempDir is not accessible to other users
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	self := filepath.Join(dir, "test")
	if err := errors.Join(os.Chmod(dir, 0o755), os.WriteFile(self, text, 0o755)); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(self, "-test.run=^TestChildDropsCapabilities$", "-test.v")
	cmd.Env = append(os.Environ(), childEnvVar+"=1")
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Credential:  &syscall.Credential{Uid: 65534, Gid: 65534},
		AmbientCaps: []uintptr{unix.CAP_DAC_READ_SEARCH, unix.CAP_NET_ADMIN},
	}
	if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), "--- PASS") {
		t.Errorf("%v\n%s", err, out)
	}
}

// Commands run in the C locale, and a missing program is an error.
func TestCommandUsesCLocale(t *testing.T) {
	c := Command(t.Context(), "sh", "-c", "echo $LC_ALL")
	if out, err := c.Output(); err != nil || string(out) != "C\n" {
		t.Errorf("%q, %v", out, err)
	}
	if err := Command(t.Context(), "/no/such/program").Run(); err == nil {
		t.Error("running a missing program returned no error")
	}
}
