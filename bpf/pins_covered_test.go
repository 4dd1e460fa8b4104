package bpf

import (
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf/internal/kernel"
	"github.com/mxshield/mxshield/bpf/internal/nettest"
)

// A coverTest has a filter that drops attackerIP, with its pins on a file system of their own.
type coverTest struct {
	*linkPair
	opts   Options
	shield *Shield
}

// runCoverTests runs test for each kind of hook. The tests are not parallel, because they change the mount table.
func runCoverTests(t *testing.T, test func(*testing.T, *coverTest)) {
	modes := []Mode{Native, Clsact}
	if kernel.AtLeast(6, 6) {
		modes = append(modes, TCX)
	}

	for _, mode := range modes {
		t.Run(string(mode), func(t *testing.T) {
			ct := &coverTest{linkPair: newVethPair(t)}
			ct.opts = Options{Pins: filepath.Join(t.TempDir(), "pins"), Interfaces: []string{hostDev}, Attach: mode}
			ct.mount(t)

			ct.shield = openTestShield(t, ct.opts)
			blockAttacker(t, ct.shield)
			must(t, ct.shield.Attach())
			test(t, ct)
		})
	}
}

// mount mounts a new bpf file system on the parent of the pin directory, until the test ends.
func (ct *coverTest) mount(t *testing.T) {
	t.Helper()
	mountPoint := filepath.Dir(ct.opts.Pins)
	must(t, unix.Mount("bpf", mountPoint, "bpf", 0, "mode=700"))
	t.Cleanup(func() { must(t, unix.Unmount(mountPoint, unix.MNT_DETACH)) })
	must(t, unix.Mount("", mountPoint, "", unix.MS_SHARED, "")) // as under systemd
}

func (ct *coverTest) wantDropped(t *testing.T, when string, want bool) {
	t.Helper()
	if got := !ct.passes(t, attackerIP); got != want {
		t.Errorf("%s: the source is dropped: %t, want %t", when, got, want)
	}
}

var attackerPrefix = netip.MustParsePrefix(attackerIP + "/32")

func TestRunningShieldKeepsUsingCoveredPins(t *testing.T) {
	runCoverTests(t, func(t *testing.T, ct *coverTest) {
		ct.mount(t)
		must(t, ct.shield.Attach())
		wantMode(t, ct.shield, ct.opts.Attach)

		forceNewGeneration(t, ct.shield)
		ct.wantDropped(t, "after a rebuild", true)
		must(t, ct.shield.Remove(attackerPrefix))
		ct.wantDropped(t, "after Remove", false)

		blockAttacker(t, ct.shield)
		must(t, ct.shield.Detach())
		ct.wantDropped(t, "after Detach", false)
		must(t, ct.shield.Attach())

		ct.shield.Close()
		ct.wantDropped(t, "after Close", true)
		checkSingleGeneration(t, ct.opts.Pins) // the pins are visible again
	})
}

func TestOpenTakesOverCoveredPins(t *testing.T) {
	runCoverTests(t, func(t *testing.T, ct *coverTest) {
		before := singleAttachment(t, ct.shield)
		ct.shield.Close()
		ct.mount(t)
		ct.mount(t)

		s := openTestShield(t, ct.opts)
		ct.wantDropped(t, "after Open", true)
		must(t, s.Attach())
		if after := singleAttachment(t, s); after.LinkID != before.LinkID {
			t.Errorf("the interface has link %d, want it to keep link %d", after.LinkID, before.LinkID)
		}

		must(t, s.Remove(attackerPrefix))
		ct.wantDropped(t, "after Remove", false)
	})
}

// The shield stays open, as that of an agent that hangs.
func TestCoveredPinsAreReachedWithoutAgent(t *testing.T) {
	runCoverTests(t, func(t *testing.T, ct *coverTest) {
		ct.mount(t)
		if err := InUse(ct.opts.Pins); !errors.Is(err, ErrInUse) {
			t.Errorf("InUse() = %v, want ErrInUse", err)
		}

		pinned, err := OpenPinned(ct.opts.Pins)
		must(t, err)
		defer pinned.Close()
		must(t, pinned.End(attackerPrefix))
		ct.wantDropped(t, "after End", false)

		blockAttacker(t, ct.shield)
		detached, err := Off(ct.opts.Pins, withoutPurge)
		must(t, err)
		if len(detached) != 1 {
			t.Errorf("Off() = %+v, want one attachment", detached)
		}
		ct.wantDropped(t, "after Off", false)
	})
}

func TestOffAndOnWithCoveredPins(t *testing.T) {
	runCoverTests(t, func(t *testing.T, ct *coverTest) {
		ct.shield.Close()
		ct.mount(t)

		detached, err := Off(ct.opts.Pins, withoutPurge)
		must(t, err)
		ct.wantDropped(t, "after Off", false)

		_, err = On(ct.opts.Pins, detached)
		must(t, err)
		ct.wantDropped(t, "after On", true)
	})
}

// A bind mount lists the file system twice in the mount table, but covers nothing.
func TestPinsBelowBindMountOfSameFileSystemAreKept(t *testing.T) {
	runCoverTests(t, func(t *testing.T, ct *coverTest) {
		ct.shield.Close()
		mountPoint := filepath.Dir(ct.opts.Pins)
		must(t, unix.Mount(mountPoint, mountPoint, "", unix.MS_BIND, ""))
		defer func() { must(t, unix.Unmount(mountPoint, unix.MNT_DETACH)) }()

		openTestShield(t, ct.opts).Close()
		ct.wantDropped(t, "after Open", true)

		detached, err := Off(ct.opts.Pins, withoutPurge)
		must(t, err)
		_, err = On(ct.opts.Pins, detached)
		must(t, err)
		ct.wantDropped(t, "after Off and On", true)
	})
}

// An unprivileged agent that has started without Uncover has pinned a second filter in the visible directory.
func TestOpenRemovesCoveredFilterBelowAnother(t *testing.T) {
	runCoverTests(t, func(t *testing.T, ct *coverTest) {
		ct.mount(t)
		openTestShield(t, ct.opts).Close() // the lock of the first shield keeps this one from taking over
		ct.shield.Close()

		s := openTestShield(t, ct.opts)
		must(t, s.Attach())
		wantMode(t, s, ct.opts.Attach)
		ct.wantDropped(t, "with a filter that has no blocks", false)
	})
}

// A container has mounted its own file system over that of its host, and its agent has the same pin directory.
func TestCoveredFilterOfOtherNetworkNamespaceIsLeftAlone(t *testing.T) {
	runCoverTests(t, func(t *testing.T, ct *coverTest) {
		ct.shield.Close()
		hostDir, err := os.Open(ct.opts.Pins)
		must(t, err)
		defer hostDir.Close()
		ct.mount(t)

		t.Run("container", func(t *testing.T) {
			nettest.Enter(t)
			openTestShield(t, Options{Pins: ct.opts.Pins}).Close()
			_, err := Off(ct.opts.Pins, withPurge)
			must(t, err)
		})

		ct.wantDropped(t, "after Off in the container", true)
		if names, _ := hostDir.Readdirnames(-1); len(names) == 0 {
			t.Error("the host's pins were removed")
		}
	})
}

func TestCoveredFilterOfOtherRunningAgentIsLeftAlone(t *testing.T) {
	runCoverTests(t, func(t *testing.T, ct *coverTest) {
		if ct.opts.Attach == Clsact {
			return // two agents with the same path cannot tell their clsact filters apart
		}
		ct.mount(t)
		openTestShield(t, Options{Pins: ct.opts.Pins}).Close()

		_, err := Off(ct.opts.Pins, withPurge)
		must(t, err)
		ct.wantDropped(t, "after Off for the upper directory", true)
	})
}

// Root moves the pins into a directory that belongs to the agent's user.
func TestCopyGenerationDoesNotFollowLink(t *testing.T) {
	source := filepath.Join(t.TempDir(), generationDirName(1))
	target := filepath.Join(t.TempDir(), generationDirName(1))
	link := filepath.Join(filepath.Dir(target), tempPinPrefix+generationDirName(1))
	if err := errors.Join(os.Mkdir(source, 0o700), os.Symlink(t.TempDir(), link)); err != nil {
		t.Fatal(err)
	}

	if err := copyGeneration(source, target); !errors.Is(err, os.ErrExist) {
		t.Errorf("copyGeneration = %v, want an error about the existing link", err)
	}
}
