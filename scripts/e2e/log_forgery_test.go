//go:build linux

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// These tests compare what `check` says about forgery with what an unprivileged user can do.

const cannotForge = "local users cannot forge"

// forgeScript tries each way to add the word in $WORD to the log in $LOG.
const forgeScript = `logger -p mail.info -t postfix/smtpd $WORD
/usr/sbin/postlog -t postfix/smtpd $WORD
echo $WORD >>$LOG || { mv $LOG $LOG.old && umask 0 && echo $WORD >$LOG; }
true`

func TestCheckReportsForgeryOfPostfixLog(t *testing.T) {
	testenv.Require(t, testenv.Long)
	h := bootLoggingHost(t, debian12Routing)
	check := func() string { return h.run(installedAgentPath, "check") }
	expectContains(t, "check", check(), mailJournalID, cannotForge)
	expectLacks(t, "check", check(), "can forge")

	// Each step builds on the previous one.
	const own = "/var/log/postfix/log"
	for i, step := range []struct{ setup, log, want string }{
		{"echo 'logs: [{file: /var/log/mail.log}]' >/etc/mxshield/mxshield.yaml", h.mailLog, "through syslog"},
		{`rm /etc/mxshield/mxshield.yaml; mkdir /var/log/postfix
			postconf maillog_file=` + own + `; systemctl restart postfix@-`, own, cannotForge},
		{"chgrp postdrop /usr/sbin/postlog; chmod g+s /usr/sbin/postlog", own, "chmod g-s /usr/sbin/postlog"},
		{"chmod g-s /usr/sbin/postlog", own, cannotForge},
		{"chmod 666 " + own, own, own + " is world-writable"},
		{"chmod 750 /var/log/postfix", own, cannotForge},
		{"chmod 1777 /var/log/postfix; chmod 644 " + own, own, cannotForge},
		{"chmod -t /var/log/postfix", own, "/var/log/postfix is world-writable"},
	} {
		h.run("sh", "-ec", step.setup)
		output := check()
		expectContains(t, "check after "+step.setup, output, step.want)

		h.mailLog = step.log
		word := fmt.Sprint("forged", i)
		h.runAsNobody("WORD=" + word + " LOG=" + step.log + "\n" + forgeScript)
		if step.want != cannotForge {
			h.eventually("a line is forged after "+step.setup, func() bool { return h.countInFile(word) > 0 })
			continue
		}

		expectLacks(t, "check after "+step.setup, output, "can forge")
		marker := fmt.Sprint("marker", i)
		h.run("postlog", marker)
		h.eventually("a later line is logged", func() bool { return h.countInFile(marker) > 0 })
		if n := h.countInFile(word); n > 0 {
			t.Errorf("after %s: the log has %d forged lines, want 0", step.setup, n)
		}
	}
}

// eximFromDirScript submits a message as the user nobody, from a new directory with the name $1.
const eximFromDirScript = `mkdir "$1" && cd "$1" &&
chroot --userspec=nobody:nogroup --skip-chdir / /usr/sbin/exim4 -odq user1@example.org </dev/null`

func TestCheckReportsForgeryOfEximLog(t *testing.T) {
	testenv.Require(t, testenv.Long)
	t.Parallel()
	isForgeable := map[string]bool{"+pid": false, "+arguments": true, "+all": true, "+all -arguments": false}
	for selector, want := range isForgeable {
		t.Run(selector, func(t *testing.T) {
			root := requireRootFS(t, lab.KindExim)
			r := newRigWithoutMTA(t, "")
			options := lab.Options{Extra: "log_selector = " + selector + "\n"}
			exim, err := lab.StartDaemon(t.Context(), r.host, lab.KindExim, root, filepath.Join(r.dir, "mta"), options)
			mustSucceed(t, err)

			_, err = exim.Run("sh", "-c", eximFromDirScript, "sh", "/tmp/a\nforged\nb")
			mustSucceed(t, err)
			if got := strings.Contains(readFile(t, exim.LogPath()), "\nforged\n"); got != want {
				t.Errorf("the log has a forged line = %t, want %t", got, want)
			}

			// The directory of the log is visible in Exim's root file system.
			agent := readFile(t, filepath.Join(binDir, "mxshield-agent"))
			mustSucceed(t, os.WriteFile(filepath.Join(filepath.Dir(exim.LogPath()), "agent"), []byte(agent), 0o755))
			out, _ := exim.Run("/var/log/exim/agent", "check") // it may fail, because /sys is missing there
			expectContains(t, "check", string(out), "file:/var/log/exim/rejectlog")
			expectLacks(t, "check", string(out), "can forge", "would wait")
			if got := strings.Contains(string(out), "cannot get a client blocked"); got != want {
				t.Errorf("check mentions forged lines = %t, want %t:\n%s", got, want, out)
			}

			// Without the reject log, the forged lines count.
			const script = `echo 'logs: [{file: /var/log/exim/mainlog}]' >/tmp/conf.yaml
				/var/log/exim/agent --config /tmp/conf.yaml check`
			out, _ = exim.Run("sh", "-c", script)
			if want {
				expectContains(t, "check", string(out), "because Exim's log_selector has")
			} else {
				expectContains(t, "check", string(out), cannotForge)
				expectLacks(t, "check", string(out), "can forge")
			}
		})
	}
}
