//go:build linux

package e2e

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
)

// TestCrowdSecBansAreEnforced runs the agent as a bouncer of a real CrowdSec. A banned address is dropped until
// CrowdSec lifts the ban, even while CrowdSec is unreachable.
func TestCrowdSecBansAreEnforced(t *testing.T) {
	r := newRigWithoutMTA(t, "")
	root := requireRootFS(t, lab.KindCrowdSec)
	dir := filepath.Join(r.dir, "crowdsec")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	crowdSec, err := lab.StartCrowdSec(t.Context(), r.host, root, dir)
	if err != nil {
		t.Fatal(err)
	}

	// Register the agent as a bouncer.
	cscli := func(args ...string) string {
		t.Helper()
		out, err := crowdSec.Cscli(args...)
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	key := cscli("bouncers", "add", "mxshield", "-o", "raw")
	keyFile := filepath.Join(dir, "key")
	if err := os.WriteFile(keyFile, []byte(key), 0o600); err != nil {
		t.Fatal(err)
	}
	r.serveTCP(mxAddr.String(), func(conn net.Conn) { conn.Close() })

	// A ban exists before the agent starts.
	src := lab.Sources(lab.Attack4, 2)
	bannedFirst, bannedLater := src[0], src[1]
	cscli("decisions", "add", "--ip", bannedFirst.String(), "--duration", "1h")
	r.writeConfig(fmt.Sprintf("logs: none\nfeeds: [{crowdsec: \"http://%s\", key_file: %s}]\n",
		lab.CrowdSecAddr, keyFile))
	r.start()
	r.eventually("the existing ban is enforced", func() bool { return r.connectTimesOut(bannedFirst, mxAddr) })
	if r.connectTimesOut(bannedLater, mxAddr) {
		t.Error("an address without a ban is blocked")
	}

	// The agent follows changes.
	cscli("decisions", "add", "--ip", bannedLater.String(), "--duration", "1h")
	cscli("decisions", "delete", "--ip", bannedFirst.String())
	r.eventually("the new ban is enforced, and the old one is not", func() bool {
		return r.connectTimesOut(bannedLater, mxAddr) && !r.connectTimesOut(bannedFirst, mxAddr)
	})
	expectContains(t, "CrowdSec's bouncers", cscli("bouncers", "list", "-o", "json"), `"type": "mxshield"`)

	// The bans survive a restart of the agent while CrowdSec is down.
	if err := crowdSec.Stop(); err != nil {
		t.Fatal(err)
	}
	r.kill()
	r.start()
	feed := func() control.Feed { return r.status().Feeds[0] }
	r.eventually("the agent reports that CrowdSec is unreachable", func() bool {
		return strings.Contains(feed().Problem, "refused")
	})
	r.eventually("the saved bans are loaded", func() bool { return feed().Prefixes > 0 })
	if r.connectTimesOut(bannedFirst, mxAddr) {
		t.Error("the deleted ban is enforced again after the restart, want it to stay deleted")
	}
	if !r.connectTimesOut(bannedLater, mxAddr) {
		t.Error("the remaining ban is not enforced while CrowdSec is down")
	}
	if got := feed(); got.Prefixes != 1 {
		t.Errorf("the feed has %d prefixes, want 1: %+v", got.Prefixes, got)
	}

	// The bouncer's key is a secret.
	expectLacks(t, "the agent's log", readFile(t, r.agentLogPath), key)
}
