//go:build linux

package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestFlowStyleConfigIsAccepted checks a config whose settings are in YAML's flow style and commented out. It must be
// valid both as it is and with all of its settings uncommented.
func TestFlowStyleConfigIsAccepted(t *testing.T) {
	testenv.Require(t, testenv.Kernel)
	sample := readFile(t, "testdata/flow-style.yaml")

	dir := t.TempDir()
	key := filepath.Join(dir, "cluster.key")
	if err := os.WriteFile(key, []byte(newKey(t)), 0o600); err != nil {
		t.Fatal(err)
	}

	// Uncomment the lines that begin with a key or a list item.
	inUse := regexp.MustCompile(`(?m)^# ( *- |[a-z_]+: )`).ReplaceAllString(sample, "$1")
	inUse = strings.ReplaceAll(inUse, "/etc/mxshield/cluster.key", key)
	if strings.Count(inUse, "\n# ") > 5 {
		t.Fatalf("more than 5 comment lines remain, want nearly all settings uncommented:\n%s", inUse)
	}

	for name, text := range map[string]string{"installed": sample, "in use": inUse} {
		path := filepath.Join(dir, strings.ReplaceAll(name, " ", "-")+".yaml")
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}

		// The --config-only flag validates the file without contacting any other host or service.
		check := exec.Command(filepath.Join(binDir, "mxshield-agent"), "--config", path, "check", "--config-only")
		if out, err := check.CombinedOutput(); err != nil {
			t.Errorf("check rejects the sample config (%s): %v\n%s\n%s", name, err, out, text)
		}
	}
}
