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

// TestCommandsWorkWhileDiskHangs restarts the agent with a feed file whose reads block, and then freezes the file system
// of the state directory.
func TestCommandsWorkWhileDiskHangs(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	r := newRigWithoutMTA(t, noLogConfig)
	disk := newLoopDisk(t, 64<<20)
	t.Cleanup(r.kill)
	r.moveStateTo(disk)
	r.serveTCP(":25", func(c net.Conn) { c.Close() })
	first := netip.MustParseAddr("198.18.1.1")
	second := netip.MustParseAddr("198.18.1.2")
	wantBlocked := func(a netip.Addr, want bool) {
		t.Helper()
		if why := r.why(a).Decision.Drop; why != want {
			t.Errorf("why reports %s as blocked: %t", a, why)
		}
		r.eventually("the filter agrees with why about "+a.String(), func() bool {
			return r.connectTimesOut(a, mxAddr) == want
		})
	}
	r.start()
	must(os.WriteFile(r.dir+"/feed.txt", []byte(netip.PrefixFrom(first, 24).Masked().String()), 0o644))
	r.mustCtl("feed", "set", "bad", "-f", r.dir+"/feed.txt")
	r.stop()

	saved := filepath.Join(disk.dir, "feeds", "bad.list")
	must(os.Remove(saved))
	must(syscall.Mkfifo(saved, 0o644))
	r.start()
	r.mustCtl("unblock", first.String())
	wantBlocked(first, false)
	wantBlocked(second, true)

	thaw := disk.freeze()
	defer thaw()
	if out := r.mustCtl("off", "--pins", r.pinDir, "--state-dir", disk.dir); !strings.Contains(out, "the disk is not responding") || r.connectTimesOut(second, mxAddr) {
		t.Errorf("off has not taken effect, or does not warn: %s", out)
	}
	r.mustCtl("on", "--pins", r.pinDir, "--state-dir", disk.dir)
	if out, code := r.ctl("unblock", second.String()); code == 0 || !strings.Contains(out, "was applied but could not be saved") {
		t.Errorf("unblock: exit %d: %s", code, out)
	}
	wantBlocked(second, false)
	if out, _ := r.ctl("status"); !strings.Contains(out, "are not being saved") {
		t.Errorf("status does not warn:\n%s", out)
	}
	thaw()
	r.eventually("saving resumes", func() bool {
		out, _ := r.ctl("status")
		return !strings.Contains(out, "are not being saved")
	})
	r.mustCtl("unblock", first.String()) // is saved after the earlier commands
	r.kill()
	r.start()
	wantBlocked(second, false)
	wantBlocked(second.Next(), true)
}
