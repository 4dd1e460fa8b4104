package daemon

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// The disk of the state file fills up while log lines arrive. The agent must warn and keep reading, and a SIGKILL and
// restart on the full disk must lose nothing. Once space is free again, the state must match that of an undisturbed
// run.
func TestFullDiskLosesNoState(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	dir := t.TempDir()
	logs := filepath.Join(dir, "log")
	disk := filepath.Join(dir, "disk")
	if err := os.Mkdir(logs, 0o700); err != nil {
		t.Fatal(err)
	}
	mountSmallDisk(t, disk, 0)

	seed := seeds.ForTest(t)
	host := agenttest.NewBusyHost(logs, rand.New(rand.NewPCG(seed, 2)))
	sessions := func(n int) {
		t.Helper()
		for range n {
			if err := host.Session(); err != nil {
				t.Fatal(err)
			}
		}
	}

	sessions(50)
	inputs := fmt.Sprintf("  - {file: %s/*.log}\n", logs)
	start := func() *agentProcess { return startAgentAt(t, dir, filepath.Join(disk, "state.db"), inputs) }
	agent := start()
	agent.awaitStatus("following", func(s *control.Status) bool {
		return len(s.Inputs) == 3 && s.Inputs[1].Lines > 0 && s.Inputs[2].Lines > 0 && s.State.Error == ""
	})

	// Fill the disk.
	filler, err := os.Create(filepath.Join(disk, "filler"))
	if err != nil {
		t.Fatal(err)
	}
	defer filler.Close()
	for err == nil {
		_, err = io.WriteString(filler, strings.Repeat("x", 4096))
	}
	if !errors.Is(err, syscall.ENOSPC) {
		t.Fatal(err)
	}

	full := func(s *control.Status) bool {
		sessions(20) // use up the free pages in the state file
		return strings.Contains(s.State.Error, "no space left on device")
	}
	agent.awaitStatus("reporting that the disk is full", full)
	before := agent.awaitStatus("available", func(*control.Status) bool { return true }).Inputs[0].Lines
	sessions(100)
	agent.awaitStatus("still reading the log", func(s *control.Status) bool { return s.Inputs[0].Lines >= before+100 })

	// Kill and stop the agent while the disk is full.
	for range 3 {
		_ = agent.signalAndWait(syscall.SIGKILL)
		agent = start()
		agent.awaitStatus("saying that the disk is full, after a restart", full)
	}

	if err := agent.signalAndWait(syscall.SIGTERM); err == nil {
		t.Error("the agent exited successfully although it could not save its state")
	}
	agent = start()
	agent.awaitStatus("saying that the disk is full, after a stop", full)

	// Free the space.
	if err := os.Remove(filler.Name()); err != nil {
		t.Fatal(err)
	}
	filler.Close()
	agent.awaitStatus("saving again", func(s *control.Status) bool { return s.State.Error == "" })
	sessions(100)
	stopAndCompareScores(t, host, agent)
}

// smallDiskOptions gives the disk several times the space that the tests need, so that only a filler makes it full.
const smallDiskOptions = "size=8m,mode=700"

// mountSmallDisk mounts a tmpfs that only this test and the agents that it starts can see.
func mountSmallDisk(t *testing.T, path string, flags uintptr) {
	t.Helper()
	testenv.Require(t, testenv.Kernel)
	if err := os.Mkdir(path, 0o700); err != nil {
		t.Fatal(err)
	}

	// The mount namespace belongs to this thread and the agents that it starts, and is destroyed when the test ends.
	runtime.LockOSThread()
	err := unix.Unshare(unix.CLONE_NEWNS)
	if err == nil {
		err = unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "")
	}
	if err == nil {
		err = unix.Mount("small", path, "tmpfs", flags, smallDiskOptions)
	}
	if err != nil {
		t.Fatalf("cannot mount a tmpfs: %v", err)
	}

	t.Cleanup(func() {
		if err := unix.Unmount(path, 0); err != nil {
			t.Error(err)
		}
	})
}

// If the state directory is read-only at startup, the agent must still block, and must warn. Once the directory is
// writable, it must save everything.
func TestAgentBlocksWithReadOnlyStateDirectory(t *testing.T) {
	dir := t.TempDir()
	disk := filepath.Join(dir, "disk")
	mountSmallDisk(t, disk, unix.MS_RDONLY)

	remount := func(flags uintptr) {
		t.Helper()
		if err := unix.Mount("small", disk, "tmpfs", unix.MS_REMOUNT|flags, smallDiskOptions); err != nil {
			t.Fatal(err)
		}
	}

	path := filepath.Join(dir, "mail.log")
	attack := func(source string) {
		t.Helper()
		var log mailLog
		log.addDictionaryAttack(time.Now().Add(-2*time.Minute), source, 100)
		appendFile(t, path, log.String())
	}

	start := func() *agentProcess {
		return startAgentAt(t, dir, filepath.Join(disk, "state.db"), fmt.Sprintf("  - {file: %s}\n", path))
	}
	blocks := func(n int, readOnly bool) func(*control.Status) bool {
		return func(s *control.Status) bool {
			return s.Blocks.Blocks == n && strings.Contains(s.State.Error, "read-only file system") == readOnly
		}
	}

	attack("198.18.0.1")
	agent := start() // the state file does not exist yet
	agent.awaitStatus("blocking without a file", blocks(1, true))
	remount(0)
	agent.awaitStatus("saving", blocks(1, false))
	agent.stop()

	remount(unix.MS_RDONLY)
	agent = start()
	attack("198.18.1.1")
	agent.awaitStatus("blocking with the old blocks", blocks(2, true))
	remount(0)
	agent.awaitStatus("saving again", blocks(2, false))
	agent.stop()
	start().awaitStatus("available", blocks(2, false))
}
