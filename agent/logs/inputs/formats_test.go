package inputs_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/logs/inputs"
	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
)

// Stalwart's log is at a path that its format does not name. If it has successful logins but no failed ones,
// CheckFormats must point out that the event for failures is missing.
func TestCheckFormatsFindsMissingEventInPodLog(t *testing.T) {
	t.Parallel()
	const keys = ` listenerId = "imaptls", localPort = 993, remoteIp = 192.0.2.1, remotePort = 4, accountName = "bob"`
	for text, wantHint := range map[string]bool{
		"Authentication successful (auth.success)" + keys: true,
		"Authentication failed (auth.failed)" + keys:      false,
		"another program's line":                          false,
	} {
		path := filepath.Join(t.TempDir(), "0.log")
		logtest.AppendTo(t, path, "2026-03-02T10:00:00.1Z stderr F 2026-03-02T10:00:00Z INFO "+text+"\n")
		opened := []stream.Input{tail.NewFile(path, tail.FileOptions{})}

		var out strings.Builder
		inputs.CheckFormats(t.Context(), config.Default().Logs, opened, func(_, format string, args ...any) {
			fmt.Fprintf(&out, format, args...)
		})

		if strings.Contains(out.String(), "no auth_failure event") != wantHint {
			t.Errorf("CheckFormats for %q printed %q; want a hint about auth_failure: %v", text, &out, wantHint)
		}
	}
}
