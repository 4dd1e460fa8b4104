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
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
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
	mountSmallDisk(t, disk, readWrite)

	seed := seeds.ForTest(t)
	host := agenttest.NewBusyHost(logs, rand.New(rand.NewPCG(seed, 2)))
	logSessions := func(n int) {
		t.Helper()
		for range n {
			if err := host.Session(); err != nil {
				t.Fatal(err)
			}
		}
	}

	logSessions(50)
	inputs := fmt.Sprintf("  - {file: %s/*.log}\n", logs)
	start := func() *agentProcess { return startAgentAt(t, dir, filepath.Join(disk, "state.db"), inputs) }
	agent := start()
	agent.awaitStatus("following", func(s *control.Status) bool {
		return hasReadBothLogs(s) && s.State.Error == ""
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

	// The agent reports the error, and keeps reading. Each session adds at least one line.
	reportsFullDisk := func(s *control.Status) bool {
		logSessions(20) // use up the free pages in the state file
		return strings.Contains(s.State.Error, "no space left on device")
	}
	agent.awaitStatus("reporting that the disk is full", reportsFullDisk)
	before := agent.awaitRunning().Inputs[0].Lines
	logSessions(100)
	agent.awaitStatus("still reading the log", func(s *control.Status) bool { return s.Inputs[0].Lines >= before+100 })

	// Kill and stop the agent while the disk is full.
	for range 3 {
		_ = agent.signalAndWait(syscall.SIGKILL)
		agent = start()
		agent.awaitStatus("saying that the disk is full, after a restart", reportsFullDisk)
	}

	if err := agent.signalAndWait(syscall.SIGTERM); err == nil {
		t.Error("the agent exited successfully although it could not save its state")
	}
	agent = start()
	agent.awaitStatus("saying that the disk is full, after a stop", reportsFullDisk)

	// Free the space.
	if err := os.Remove(filler.Name()); err != nil {
		t.Fatal(err)
	}
	filler.Close()
	agent.awaitStatus("saving again", func(s *control.Status) bool { return s.State.Error == "" })
	logSessions(100)
	stopAndCompareScores(t, host, agent)
}

// These are the mount flags of the small disk.
const readWrite, readOnly = 0, unix.MS_RDONLY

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

func remountSmallDisk(t *testing.T, path string, flags uintptr) {
	t.Helper()
	if err := unix.Mount("small", path, "tmpfs", unix.MS_REMOUNT|flags, smallDiskOptions); err != nil {
		t.Fatal(err)
	}
}

// appendDictionaryAttack appends enough recent offences to the log at path to block the source.
func appendDictionaryAttack(t *testing.T, path, source string) {
	t.Helper()
	var log mailLog
	log.addDictionaryAttack(time.Now().Add(-2*time.Minute), source, 100)
	appendFile(t, path, log.String())
}

func reportsReadOnlyDisk(s *control.Status) bool {
	return strings.Contains(s.State.Error, "read-only file system")
}

// awaitUnsavedBlocks waits until the agent has n blocks and reports that its disk is read-only.
func awaitUnsavedBlocks(agent *agentProcess, n int) {
	agent.t.Helper()
	agent.awaitStatus(fmt.Sprintf("%d blocks and a read-only disk", n), func(s *control.Status) bool {
		return s.Blocks.Blocks == n && reportsReadOnlyDisk(s)
	})
}

// awaitSavedBlocks waits until the agent has n blocks and does not report a read-only disk.
func awaitSavedBlocks(agent *agentProcess, n int) {
	agent.t.Helper()
	agent.awaitStatus(fmt.Sprintf("%d blocks and a writable disk", n), func(s *control.Status) bool {
		return s.Blocks.Blocks == n && !reportsReadOnlyDisk(s)
	})
}

// If the state directory is read-only at startup, the agent must still block, and must warn. Once the directory is
// writable, it must save everything.
func TestAgentBlocksWithReadOnlyStateDirectory(t *testing.T) {
	dir := t.TempDir()
	disk := filepath.Join(dir, "disk")
	mountSmallDisk(t, disk, readOnly)
	state := filepath.Join(disk, "state.db")
	log := filepath.Join(dir, "mail.log")
	inputs := fmt.Sprintf("  - {file: %s}\n", log)

	// At the first start, the state file cannot be created.
	appendDictionaryAttack(t, log, "198.18.0.1")
	agent := startAgentAt(t, dir, state, inputs)
	awaitUnsavedBlocks(agent, 1)
	remountSmallDisk(t, disk, readWrite)
	awaitSavedBlocks(agent, 1)
	agent.stop()

	// At the second start, it exists and can only be read.
	remountSmallDisk(t, disk, readOnly)
	agent = startAgentAt(t, dir, state, inputs)
	appendDictionaryAttack(t, log, "198.18.1.1")
	awaitUnsavedBlocks(agent, 2)
	remountSmallDisk(t, disk, readWrite)
	awaitSavedBlocks(agent, 2)
	agent.stop()

	// Both blocks have been saved.
	agent = startAgentAt(t, dir, state, inputs)
	awaitSavedBlocks(agent, 2)
}
