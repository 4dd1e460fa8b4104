//go:build linux

package e2e

import (
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestCommandsWorkWhileDiskHangs restarts the agent with a feed file whose reads block, and then freezes the file
// system of the state directory. The unblock, off and on commands must take effect throughout.
func TestCommandsWorkWhileDiskHangs(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	r := newRigWithoutMTA(t, noLogConfig)
	disk := newLoopDisk(t, 64<<20)
	t.Cleanup(r.kill)
	r.moveStateTo(disk)
	r.serveTCP(":25", func(c net.Conn) { c.Close() })

	first := netip.MustParseAddr("198.18.1.1")
	second := netip.MustParseAddr("198.18.1.2")
	third := netip.MustParseAddr("198.18.1.3")
	const blocked, notBlocked = true, false
	expectState := func(a netip.Addr, want bool) {
		t.Helper()
		if got := r.why(a).Decision.Drop; got != want {
			t.Errorf("why reports %s as blocked: %t, want %t", a, got, want)
		}
		r.eventually("the filter agrees with why about "+a.String(), func() bool {
			return r.connectTimesOut(a, mxAddr) == want
		})
	}

	// A feed blocks the network of all three addresses.
	r.start()
	mustSucceed(t, os.WriteFile(r.dir+"/feed.txt", []byte("198.18.1.0/24"), 0o644))
	r.mustCtl("feed", "set", "bad", "-f", r.dir+"/feed.txt")
	r.stop()

	// The agent cannot read its saved copy of the feed, which is now a FIFO without a writer.
	saved := filepath.Join(disk.dir, "feeds", "bad.list")
	mustSucceed(t, os.Remove(saved))
	mustSucceed(t, syscall.Mkfifo(saved, 0o644))
	r.start()
	r.mustCtl("unblock", first.String())
	expectState(first, notBlocked)
	expectState(second, blocked)

	// The agent cannot write either. Commands take effect, and warn that they are not saved.
	thaw := disk.freeze()
	defer thaw()
	out := r.mustCtl("off", "--pins", r.pinDir, "--state-dir", disk.dir)
	expectContains(t, "off", out, "the disk is not responding")
	if r.connectTimesOut(second, mxAddr) {
		t.Errorf("%s is still dropped after off", second)
	}
	r.mustCtl("on", "--pins", r.pinDir, "--state-dir", disk.dir)

	out, code := r.ctl("unblock", second.String())
	if code == 0 {
		t.Error("unblock succeeded while the disk hangs, want an error")
	}
	expectContains(t, "unblock", out, "was applied but could not be saved")
	expectState(second, notBlocked)
	out, _ = r.ctl("status")
	expectContains(t, "status", out, "are not being saved")

	// The changes are saved once the disk responds.
	thaw()
	r.eventually("saving resumes", func() bool {
		out, _ := r.ctl("status")
		return !strings.Contains(out, "are not being saved")
	})
	r.mustCtl("unblock", first.String()) // is saved after the earlier commands
	r.kill()
	r.start()
	expectState(second, notBlocked)
	expectState(third, blocked)
}
