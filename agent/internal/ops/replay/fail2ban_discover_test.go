package replay

import (
	"os"
	"path/filepath"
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
	if _, err := o.expandFail2banLogs([]string{defaultAgainstValue}, h.dir); err == nil || !strings.Contains(err.Error(), log) {
		t.Errorf("without a log: %v", err)
	}
	h.writeFile("f.log", "x\n")
	h.writeFile("f.log.1", "x\n")
	for _, c := range [][2]string{{"fail2ban", log + " " + log + ".1"}, {"a fail2ban b", "a " + log + " " + log + ".1 b"}, {"a b", "a b"}} {
		if got, err := o.expandFail2banLogs(strings.Fields(c[0]), h.dir); err != nil || strings.Join(got, " ") != c[1] {
			t.Errorf("%s: %q, %v", c[0], got, err)
		}
	}
	h.writeFile("fail2ban.local", "[DEFAULT]\nlogtarget = SYSLOG\n")
	if got, err := o.expandFail2banLogs([]string{defaultAgainstValue}, h.dir); err != nil || len(got) != 1 || o.journals[got[0]] == nil {
		t.Errorf("with fail2ban logging to the journal: got %q, %v", got, err)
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
	for _, f := range []struct{ name, text, want string }{
		{"fail2ban.conf", "[DEFAULT]\n# logtarget = /no\nlogtarget = /var/log/a.log\n", "/var/log/a.log"},
		{"fail2ban.local", "[Definition]\nlogtarget=SYSTEMD-JOURNAL\n", "SYSTEMD-JOURNAL"},
		{"fail2ban.d/x.conf", "[DEFAULT]\nlogtarget = /var/log/b.log\n", "SYSTEMD-JOURNAL"},
		{"fail2ban.d/x.local", "[DEFAULT]\nlogtarget = STDOUT[format=\"%(message)s\"]\n", "STDOUT"},
	} {
		if err := os.WriteFile(filepath.Join(dir, f.name), []byte(f.text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := fail2banLogTarget(dir); got != f.want {
			t.Errorf("with %s: %s, want %s", f.name, got, f.want)
		}
	}
}
