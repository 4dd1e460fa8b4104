package tail

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
)

func TestProtectedHomeDirMatchesPathsAndSymlinks(t *testing.T) {
	dir := t.TempDir()
	must(t, os.Symlink("/home", filepath.Join(dir, "volumes")))

	for path, want := range map[string]string{
		"/home/anna/mail.log":     "/home",
		"/root/x/*.log":           "/root",
		"/run/user/0/log":         "/run/user",
		"/home":                   "/home",
		dir + "/volumes/mail.log": "/home",
		"/var/log/mail.log":       "",
		"/homes/x":                "",
		"/":                       "",
		dir + "/none/mail.log":    "",
	} {
		if got := ProtectedHomeDir(path); got != want {
			t.Errorf("ProtectedHomeDir(%q) = %q, want %q", path, got, want)
		}
	}
}

func TestFileStatusReportsMissingPath(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	r := logtest.Start(t, NewFile(path, FileOptions{}), nil)
	if s := r.WaitState(stream.Waiting); !s.Missing || s.HiddenByProtectHome {
		t.Errorf("Missing = %v, HiddenByProtectHome = %v; want true, false", s.Missing, s.HiddenByProtectHome)
	}

	logtest.AppendTo(t, path, "x\n")
	r.WantLines("x")
	if s := r.WaitState(stream.Following); s.Missing {
		t.Error("Missing = true after the file was created, want false")
	}
}
