//go:build linux

package e2e

import (
	"bufio"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// This file tests the agent's own watchdog on a host without systemd, where the agent is not root.

// TestNoHangLastsWithoutRoot makes the agent hang. It must restart with its capabilities and its state.
func TestNoHangLastsWithoutRoot(t *testing.T) {
	testenv.Require(t, testenv.Long)
	attackers := lab.Sources(lab.Attack4, 2)
	r := newRig(t, lab.Options{}, "")
	r.start()
	r.blockByDictionaryAttack(attackers[0])
	firstStart := r.status().Started

	config := filepath.Join(r.dir, "conf.yaml")
	mustSucceed(t, os.Rename(config, config+".saved"))
	r.hangOnFIFO(config, func() { mustSucceed(t, r.agent.Process.Signal(syscall.SIGHUP)) })
	mustSucceed(t, os.Rename(config+".saved", config))

	r.eventuallyWithin(3*time.Minute, "the agent has restarted", func() bool {
		return r.tryStatus().Started.After(firstStart)
	})
	r.awaitBlock(attackers[0])
	r.blockByDictionaryAttack(attackers[1])
	for _, attacker := range attackers {
		r.eventually(attacker.String()+" is dropped", func() bool { return r.isDropping(attacker) })
	}
	r.mustStop()
}

// TestNoHangIsSeenWhileLogIsUnread lets the agent wait four minutes for the reader of its standard error. The agent
// must then continue without a restart.
func TestNoHangIsSeenWhileLogIsUnread(t *testing.T) {
	testenv.Require(t, testenv.Long)
	attacker := lab.Sources(lab.Attack4, 1)[0]
	r := newRig(t, lab.Options{}, "")

	// The agent logs to a FIFO.
	fifoPath := filepath.Join(r.dir, "log.fifo")
	mustSucceed(t, syscall.Mkfifo(fifoPath, 0o600))
	fifo, err := os.OpenFile(fifoPath, os.O_RDWR, 0)
	mustSucceed(t, err)
	defer fifo.Close()
	r.commandPrefix = []string{"sh", "-c", `exec "$@" 2>"$0"`, fifoPath}
	r.start()
	firstStart := r.status().Started

	// Fill the FIFO, and make both loops log a message.
	mustSucceed(t, fifo.SetWriteDeadline(time.Now().Add(time.Second)))
	_, _ = fifo.WriteString(strings.Repeat("\n", 2<<20)) // it times out when the FIFO is full
	mustSucceed(t, r.agent.Process.Signal(syscall.SIGHUP))
	r.guessRecipients(attacker, guessesForBlock)
	time.Sleep(4 * time.Minute)

	// The messages arrive once the reader is back.
	mustSucceed(t, fifo.SetReadDeadline(time.Now().Add(waitTimeout)))
	for log := bufio.NewReader(fifo); ; {
		line, err := log.ReadString('\n')
		mustSucceed(t, err)
		expectLacks(t, "the agent's log", line, hangMessage)
		if strings.Contains(line, "config reloaded") {
			break
		}
	}
	mustSucceed(t, fifo.SetReadDeadline(time.Time{}))
	go func() { _, _ = io.Copy(io.Discard, fifo) }()

	r.awaitBlock(attacker)
	time.Sleep(time.Minute) // two intervals of the watchdog
	if started := r.status().Started; !started.Equal(firstStart) {
		t.Errorf("the agent's start time has changed from %s to %s, want no restart", firstStart, started)
	}
}

// hangOnFIFO creates a FIFO at the path of the agent's config, and calls reload. The FIFO's writer never writes, so the
// agent hangs. hangOnFIFO then removes the FIFO, so that the next start can succeed.
func (r *rig) hangOnFIFO(config string, reload func()) {
	r.t.Helper()
	mustSucceed(r.t, syscall.Mkfifo(config, 0o644))

	// A nonblocking open for writing succeeds only while the FIFO has a reader. The agent waits a second for that.
	r.eventually("the agent reads the FIFO", func() bool {
		reload()
		time.Sleep(100 * time.Millisecond)
		writer, err := os.OpenFile(config, os.O_WRONLY|syscall.O_NONBLOCK, 0)
		if err == nil {
			r.t.Cleanup(func() { writer.Close() })
		}
		return err == nil
	})
	mustSucceed(r.t, os.Remove(config))
}
