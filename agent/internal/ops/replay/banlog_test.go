package replay

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestAloneAgainst(t *testing.T) {
	for text, want := range map[string]string{
		"a replay --against":                     "a replay --against fail2ban",
		"a replay --against --no-dns":            "a replay --against fail2ban --no-dns",
		"a replay --against -- f":                "a replay --against fail2ban -- f",
		"a replay --against f --against g mail":  "a replay --against f --against g mail",
		"a replay --against - mail":              "a replay --against - mail",
		"a replay --against=f mail":              "a replay --against=f mail",
		"a replay -- --against":                  "a replay -- --against",
		"a replay --against f.log --jail x mail": "a replay --against f.log --jail x mail",
	} {
		if got := AloneAgainst(strings.Fields(text)); !slices.Equal(got, strings.Fields(want)) {
			t.Errorf("%s: %q", text, got)
		}
	}
}

// TestFindBans: the word fail2ban stands for its own log with the rotated ones, and other names stay as they are.
func TestFindBans(t *testing.T) {
	h := newReplayedHost(t)
	log := filepath.Join(h.dir, "f.log")
	h.file("fail2ban.conf", "[DEFAULT]\nlogtarget = "+log+"\n")
	o := replayOptions{began: time.Now()}
	if _, err := o.findBans([]string{ownBanLog}, h.dir); err == nil || !strings.Contains(err.Error(), log) {
		t.Errorf("without a log: %v", err)
	}
	h.file("f.log", "x\n")
	h.file("f.log.1", "x\n")
	for _, c := range [][2]string{{"fail2ban", log + " " + log + ".1"}, {"a fail2ban b", "a " + log + " " + log + ".1 b"}, {"a b", "a b"}} {
		if got, err := o.findBans(strings.Fields(c[0]), h.dir); err != nil || strings.Join(got, " ") != c[1] {
			t.Errorf("%s: %q, %v", c[0], got, err)
		}
	}
	h.file("fail2ban.local", "[DEFAULT]\nlogtarget = SYSLOG\n")
	if got, err := o.findBans([]string{ownBanLog}, h.dir); err != nil || len(got) != 1 || o.journals[got[0]] == nil {
		t.Errorf("in the journal: %q, %v", got, err)
	}
}

// TestLogTarget: fail2ban's own files say where it logs, and the later ones overrule the others.
func TestLogTarget(t *testing.T) {
	dir := t.TempDir()
	if got := logTarget(dir); got != "/var/log/fail2ban.log" {
		t.Errorf("without settings: %s", got)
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
		if got := logTarget(dir); got != f.want {
			t.Errorf("with %s: %s, want %s", f.name, got, f.want)
		}
	}
}
