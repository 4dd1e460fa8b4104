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
	c, err := lab.StartCrowdSec(t.Context(), r.host, root, dir)
	if err != nil {
		t.Fatal(err)
	}
	cscli := func(args ...string) string {
		t.Helper()
		out, err := c.Cscli(args...)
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
	r.serveTCP(mxAddr.String(), func(c net.Conn) { c.Close() })
	src := lab.Sources(lab.Attack4, 3)
	cscli("decisions", "add", "--ip", src[0].String(), "--duration", "1h")
	r.writeConfig(fmt.Sprintf("logs: none\nfeeds: [{crowdsec: \"http://%s\", key_file: %s}]\n", lab.CrowdSecAddr, keyFile))
	r.start()
	r.eventually("the existing ban is enforced", func() bool { return r.connectTimesOut(src[0], mxAddr) })
	if r.connectTimesOut(src[1], mxAddr) {
		t.Error("an address without a ban is blocked")
	}

	cscli("decisions", "add", "--ip", src[1].String(), "--duration", "1h")
	cscli("decisions", "delete", "--ip", src[0].String())
	r.eventually("the new ban is enforced, and the old one is not", func() bool {
		return r.connectTimesOut(src[1], mxAddr) && !r.connectTimesOut(src[0], mxAddr)
	})
	if who := cscli("bouncers", "list", "-o", "json"); !strings.Contains(who, `"type": "mxshield"`) {
		t.Errorf("CrowdSec does not know its bouncer: %s", who)
	}

	if err := c.Stop(); err != nil {
		t.Fatal(err)
	}
	r.kill()
	r.start()
	feed := func() control.Feed { return r.status().Feeds[0] }
	r.eventually("the agent reports that CrowdSec is unreachable", func() bool {
		return strings.Contains(feed().Problem, "refused")
	})
	r.eventually("the saved bans are loaded", func() bool { return feed().Prefixes > 0 })
	if r.connectTimesOut(src[0], mxAddr) {
		t.Error("the deleted ban is enforced again after the restart, want it to stay deleted")
	}
	if !r.connectTimesOut(src[1], mxAddr) || feed().Prefixes != 1 {
		t.Errorf("the ban ended with CrowdSec: %+v", feed())
	}
	if log, err := os.ReadFile(r.agentLogPath); err != nil || strings.Contains(string(log), key) {
		t.Errorf("the log has the key: %v", err)
	}
}
