package inputs_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/logs/inputs"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
)

// TestCheckFormatsFindsMissingEventInPodLog checks Stalwart's log at a path that its format does not name.
func TestCheckFormatsFindsMissingEventInPodLog(t *testing.T) {
	t.Parallel()
	const keys = ` listenerId = "imaptls", localPort = 993, remoteIp = 192.0.2.1, remotePort = 4, accountName = "bob"`
	for text, wantHint := range map[string]bool{
		"Authentication successful (auth.success)" + keys: true,
		"Authentication failed (auth.failed)" + keys:      false,
		"another program's line":                          false,
	} {
		path := filepath.Join(t.TempDir(), "0.log")
		if err := os.WriteFile(path, []byte("2026-03-02T10:00:00.1Z stderr F 2026-03-02T10:00:00Z INFO "+text+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		var out strings.Builder
		inputs.CheckFormats(t.Context(), config.Default().Logs, []stream.Input{tail.NewFile(path, tail.FileOptions{})}, func(_, format string, a ...any) {
			fmt.Fprintf(&out, format, a...)
		})
		if strings.Contains(out.String(), "no auth_failure event") != wantHint {
			t.Errorf("%s: got %q", text, &out)
		}
	}
}
