package dovecot

import (
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/health"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestWarningLastsUntilModeIsRestricted(t *testing.T) {
	tests := []struct {
		file             string
		open, restricted fs.FileMode
		remedy           string
	}{
		{"locked", 0o644, 0o640, "chmod 640 "},
		{"webmail-only", 0o644, 0o640, "chmod 640 "},
		{"complain", 0o666, 0o660, "mode = 0660"},
	}

	dir := t.TempDir()
	socket, err := net.Listen("unix", filepath.Join(dir, "complain"))
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()

	synctest.Test(t, func(t *testing.T) {
		warnings := health.NewWarnings(slog.New(slog.DiscardHandler))
		go Dirs{Config: dir, Sockets: dir}.Watch(t.Context(), warnings)
		warningsWith := func(path string, mode fs.FileMode) map[string]string {
			if err := os.Chmod(path, mode); err != nil {
				t.Fatal(err)
			}
			time.Sleep(2 * checkInterval)
			return warnings.All()
		}

		for _, tt := range tests {
			path := filepath.Join(dir, tt.file)
			if tt.file != "complain" {
				if err := os.WriteFile(path, nil, 0o600); err != nil {
					t.Fatal(err)
				}
			}

			got := warningsWith(path, tt.open)
			if text := got["dovecot "+tt.file]; !strings.Contains(text, path) || !strings.Contains(text, tt.remedy) {
				t.Errorf("warnings for %s with mode %o = %q, want the path and %q", tt.file, tt.open, got, tt.remedy)
			}
			if got := warningsWith(path, tt.restricted); len(got) > 0 {
				t.Errorf("warnings for %s with mode %o = %q, want none", tt.file, tt.restricted, got)
			}
		}
	})
}
