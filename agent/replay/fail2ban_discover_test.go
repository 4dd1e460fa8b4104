package replay

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// TestExpandFail2banLogsIncludesRotatedFiles checks that "fail2ban" expands to its logs and that other names are
// unchanged.
func TestExpandFail2banLogsIncludesRotatedFiles(t *testing.T) {
	h := newTestHost(t)
	log := filepath.Join(h.dir, "f.log")
	h.writeFile("fail2ban.conf", "[DEFAULT]\nlogtarget = "+log+"\n")
	o := options{startTime: time.Now()}

	// The log does not exist yet.
	_, err := o.expandFail2banLogs([]string{defaultAgainstValue}, h.dir)
	if err == nil || !strings.Contains(err.Error(), log) {
		t.Errorf("without a log: got the error %v, want one that names %s", err, log)
	}

	// The log has been rotated once.
	h.writeFile("f.log", "x\n")
	h.writeFile("f.log.1", "x\n")
	for _, tt := range []struct{ against, want []string }{
		{[]string{"fail2ban"}, []string{log, log + ".1"}},
		{[]string{"a", "fail2ban", "b"}, []string{"a", log, log + ".1", "b"}},
		{[]string{"a", "b"}, []string{"a", "b"}},
	} {
		got, err := o.expandFail2banLogs(tt.against, h.dir)
		if err != nil {
			t.Fatalf("expandFail2banLogs(%q): %v", tt.against, err)
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("expandFail2banLogs(%q) = %q, want %q", tt.against, got, tt.want)
		}
	}

	// fail2ban logs to the journal.
	h.writeFile("fail2ban.local", "[DEFAULT]\nlogtarget = SYSLOG\n")
	got, err := o.expandFail2banLogs([]string{defaultAgainstValue}, h.dir)
	if err != nil {
		t.Fatalf("expandFail2banLogs with logtarget SYSLOG: %v", err)
	}
	if len(got) != 1 || o.journals[got[0]] == nil {
		t.Errorf("expandFail2banLogs with logtarget SYSLOG = %q, want one journal", got)
	}
}

func TestLaterFail2banConfigOverridesLogTarget(t *testing.T) {
	dir := t.TempDir()
	if got := fail2banLogTarget(dir); got != "/var/log/fail2ban.log" {
		t.Errorf("without config files: got %s, want the default path", got)
	}

	if err := os.Mkdir(filepath.Join(dir, "fail2ban.d"), 0o700); err != nil {
		t.Fatal(err)
	}

	// fail2ban reads the .conf files before the .local files, so x.conf does not override fail2ban.local.
	for _, tt := range []struct{ name, text, want string }{
		{"fail2ban.conf", "[DEFAULT]\n# logtarget = /no\nlogtarget = /var/log/a.log\n", "/var/log/a.log"},
		{"fail2ban.local", "[Definition]\nlogtarget=SYSTEMD-JOURNAL\n", "SYSTEMD-JOURNAL"},
		{"fail2ban.d/x.conf", "[DEFAULT]\nlogtarget = /var/log/b.log\n", "SYSTEMD-JOURNAL"},
		{"fail2ban.d/x.local", "[DEFAULT]\nlogtarget = STDOUT[format=\"%(message)s\"]\n", "STDOUT"},
	} {
		writeFile(t, filepath.Join(dir, tt.name), tt.text)
		if got := fail2banLogTarget(dir); got != tt.want {
			t.Errorf("after adding %s: fail2banLogTarget() = %s, want %s", tt.name, got, tt.want)
		}
	}
}
