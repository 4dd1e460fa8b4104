//go:build linux

package e2e

import (
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// silentLogWarning is a part of the warning that clients have been connecting for a minute without any log event.
const silentLogWarning = "no log has shown them"

// TestStoppedLogRaisesWarning stops the logging of real mail servers while short sessions keep arriving. The agent must
// warn, except about health checks, which Exim never logs.
func TestStoppedLogRaisesWarning(t *testing.T) {
	testenv.Require(t, testenv.Long)
	t.Parallel()
	greet := []string{"EHLO client.example.net", "QUIT"}
	attack := []string{
		"EHLO client.example.net", "MAIL FROM:<a@example.net>",
		"RCPT TO:<x@example.org>", "RCPT TO:<y@example.org>", "QUIT",
	}
	manyClients := lab.Sources(lab.Attack4, 200)
	oneClient := manyClients[:1]

	t.Run("postfix without rsyslog", func(t *testing.T) {
		d := daemon{kind: lab.KindDovecot, logPath: syslogLog, options: lab.Options{Syslog: "iso"}}
		r := d.newRig(t)
		r.startAndLogSession(attack)

		r.stopRsyslog()
		r.expectSilentLogWarning(manyClients, greet)
	})
	t.Run("exim without rsyslog", func(t *testing.T) {
		d := daemon{kind: lab.KindExim, logPath: syslogLog, options: lab.Options{Syslog: "iso"}}
		r := d.newRig(t)
		r.startAndLogSession(attack)

		r.stopRsyslog()
		r.expectSilentLogWarning(oneClient, attack)
	})
	t.Run("container whose log is not followed", func(t *testing.T) {
		r, l := newContainerRig(t, "")
		r.startPostfixInContainer(l, "postfix", lab.Options{})
		const firstContainer = 0
		r.publishPort(25, firstContainer, 25)

		// The agent follows a file that nothing writes to.
		stale := filepath.Join(r.dir, "stale.log")
		writeRejects(t, stale, lab.Legitimate4, 1)
		r.writeConfig("logs: [{file: " + stale + "}]\n")
		r.start()
		r.expectSilentLogWarning(oneClient, attack)
	})
	t.Run("health checks that exim does not log", func(t *testing.T) {
		d := daemon{kind: lab.KindExim, logPath: eximLog}
		r := d.newRig(t)
		r.startAndLogSession(attack)

		// Six clients take turns, for longer than the two minutes that a warning may take.
		checkers := manyClients[:6]
		for start, i := time.Now(), 0; time.Since(start) < 130*time.Second; i++ {
			replies := r.sendCommands(checkers[i%len(checkers)], mxAddr, lab.Talk{}, greet...)
			if len(replies) < len(greet) {
				t.Fatalf("the health check got the replies %q, want one to each of %q", replies, greet)
			}
			if r.hasSilentLogWarning() {
				t.Fatalf("status warns after %s of health checks, want no warning", time.Since(start))
			}
			time.Sleep(2 * time.Second)
		}

		// The result counts only if the log really was silent.
		if in := r.status().Inputs[0]; time.Since(in.LastLine) < 100*time.Second {
			t.Errorf("Exim logged a line at %s, want none during the health checks", in.LastLine)
		}
	})
}

// TestFullLogFileSystemRaisesWarning checks that the agent warns while the file system of the mail log is full, because
// Postfix then cannot log.
func TestFullLogFileSystemRaisesWarning(t *testing.T) {
	requireRootFS(t, lab.KindPostfix)
	r := newRigWithoutMTA(t, "")
	dir := filepath.Join(r.dir, "mta", "log")
	mustSucceed(t, os.MkdirAll(dir, 0o755))
	mustSucceed(t, unix.Mount("tmpfs", dir, "tmpfs", 0, "size=256k,mode=755"))
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	r.startPostfix(lab.Options{})
	r.writeConfig("logs: [{file: " + dir + "/mail*log}]\n")
	r.start()

	// Fill the file system by writing 1 MiB to its 256 KiB.
	filler := filepath.Join(dir, "filler")
	err := os.WriteFile(filler, make([]byte, 1<<20), 0o600)
	if !errors.Is(err, unix.ENOSPC) {
		t.Fatalf("filling the file system returned %v, want ENOSPC", err)
	}
	const warning = "the log's file system is full"
	r.awaitWarning(warning, dir)
	r.expectFailedCheck(warning)

	// Free the space again.
	mustSucceed(t, os.Remove(filler))
	r.eventually("the warning is cleared", func() bool { return !strings.Contains(r.warnings(), warning) })
}

// startAndLogSession starts the agent and waits until it has read the events of one session.
func (r *rig) startAndLogSession(commands []string) {
	r.t.Helper()
	r.start()
	r.sendCommands(lab.Legitimate4, mxAddr, lab.Talk{}, commands...)
	r.eventually("the session is read", func() bool {
		return eventCount(r.why(lab.Legitimate4), "unknown_recipient") > 0
	})
}

// stopRsyslog terminates the rsyslogd of the mail server, which keeps running without a log.
func (r *rig) stopRsyslog() {
	r.t.Helper()
	server := r.mta.(interface {
		Run(...string) ([]byte, error)
	})
	if out, err := server.Run("/bin/sh", "-c", "kill $(cat /run/rsyslogd.pid)"); err != nil {
		r.t.Fatalf("stop rsyslogd: %v: %s", err, out)
	}
}

func (r *rig) hasSilentLogWarning() bool {
	return strings.Contains(r.warnings(), silentLogWarning)
}

// expectSilentLogWarning runs a session every few seconds until the agent warns, which may take two minutes.
func (r *rig) expectSilentLogWarning(sources []netip.Addr, commands []string) {
	r.t.Helper()
	start := time.Now()
	for i := 0; !r.hasSilentLogWarning(); i++ {
		if time.Since(start) > 2*time.Minute {
			r.t.Fatalf("status has no warning after %d unlogged sessions in two minutes", i)
		}
		r.sendCommands(sources[i%len(sources)], mxAddr, lab.Talk{}, commands...)
		time.Sleep(3 * time.Second)
	}

	r.t.Logf("status warns after %s", time.Since(start).Round(time.Second))
	r.expectFailedCheck(silentLogWarning)
}

// expectFailedCheck checks that status --check fails and prints the warning.
func (r *rig) expectFailedCheck(warning string) {
	r.t.Helper()
	if out, code := r.ctl("status", "--check"); code == 0 || !strings.Contains(out, warning) {
		r.t.Errorf("status --check exited with %d and printed %q, want a failure with %q", code, out, warning)
	}
}
