//go:build linux

package e2e

import (
	"fmt"
	"io"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/lab"
)

// chrootNftScript runs the nft of the root file system $1, which reads its commands from standard input.
const chrootNftScript = `mount --rbind /dev "$1/dev" && mount -t proc proc "$1/proc" && exec chroot "$1" nft -f -`

// TestNftHookMirrorsBlocksToNftables feeds nft.sh directly, on a host without an agent, so that only nftables can drop
// packets.
func TestNftHookMirrorsBlocksToNftables(t *testing.T) {
	r := newRigWithoutMTA(t, noLogConfig)
	nft := r.nftRunner()
	root := requireRootFS(t, lab.KindHooks)

	hook := r.host.Command("../package/hooks/nft.sh", "unshare", "-m", "sh", "-c", chrootNftScript, "sh", root)
	var output strings.Builder
	hook.Stdout = &output
	hook.Stderr = &output
	in, err := hook.StdinPipe()
	mustSucceed(t, err)
	mustSucceed(t, hook.Start())

	// The hook reads the output of mxshieldctl watch: "all" begins a full state, "now" ends a batch, and other lines
	// are an action, a prefix, its lifetime in seconds and details. Each batch here ends with a block of a marker
	// address, which shows when nftables has it.
	step := 0
	apply := func(lines string) {
		t.Helper()
		step++
		marker := fmt.Sprintf("192.0.2.%d", 200+step)
		batch := lines + "block " + marker + "/32 0 mx manual mx1 -\nnow\n"
		_, err := io.WriteString(in, batch)
		mustSucceed(t, err)
		r.eventually("nftables has the batch", func() bool { return strings.Contains(nft("list", "ruleset"), marker) })
	}
	expectDropped := func(addresses ...string) {
		t.Helper()
		for _, a := range addresses {
			if !r.isDropping(netip.MustParseAddr(a)) {
				t.Errorf("after batch %d, %s passes, want it to be dropped", step, a)
			}
		}
	}
	expectPassed := func(addresses ...string) {
		t.Helper()
		for _, a := range addresses {
			if r.isDropping(netip.MustParseAddr(a)) {
				t.Errorf("after batch %d, %s is dropped, want it to pass", step, a)
			}
		}
	}

	// The first batch has the full state, in which the longest prefix decides.
	var networks strings.Builder
	for i := range 5000 { // consecutive networks from 100.64.0.0/24, to make the batch large
		fmt.Fprintf(&networks, "block 100.%d.%d.0/24 3600 mx manual mx1 -\n", 64+i/256, i%256)
	}
	apply("all\n" + networks.String() + `block 198.18.0.0/20 3600 all manual mx1 -
allow 198.18.1.0/24 0 none manual mx1 -
block 198.18.1.7/32 315360000 all manual mx1 ten years
block 2001:db8:bad::/52 0 all manual mx1 -
allow 2001:db8:bad::2/128 0 none manual mx1 -
`)
	expectDropped("198.18.0.1", "198.18.1.7", "2001:db8:bad::1")
	expectPassed("198.18.1.8", "198.18.16.1", "2001:db8:bad::2")
	if r.connectTimesOut(netip.MustParseAddr("198.18.0.1"), submissionAddr) {
		t.Error("a blocked source is dropped on port 587, want the hook to filter only port 25")
	}

	rules := nft("list", "chain", "inet", "mxshield", "mail")
	if strings.Count(rules, "tcp dport 25 jump") != 1 || strings.Contains(rules, "drop") {
		t.Errorf("the base chain must drop nothing itself, and have one jump for port 25:\n%s", rules)
	}
	expectContains(t, "the set of /20 networks", nft("list", "set", "inet", "mxshield", "block4_20"), "timeout 1h")

	// Later batches change the state or replace it.
	apply(`clear 198.18.0.0/20 0 none none mx1 -
clear 198.18.99.0/26 0 none none mx1 -
block 198.18.1.0/24 60 mx manual mx1 -
`)
	expectPassed("198.18.0.1")
	expectDropped("198.18.1.8")
	apply("all\n")
	expectPassed("198.18.1.7", "198.18.1.8")

	// The hook removes its table at the end of its input.
	in.Close()
	if err := hook.Wait(); err != nil {
		t.Errorf("the hook failed: %v\n%s", err, &output)
	}
	if tables := nft("list", "tables"); tables != "" {
		t.Errorf("the hook left the tables %q, want none\n%s", tables, &output)
	}
}

// TestNftHookFollowsPortsAndExempt runs nft.sh behind mxshieldctl watch, while the agent restarts with other settings.
// The agent's own filter is on an unused interface, so that only nftables can drop packets.
func TestNftHookFollowsPortsAndExempt(t *testing.T) {
	const config = noLogConfig + "interfaces: [lo]\nattach: generic\n"
	r := newRigWithoutMTA(t, config)
	nft := r.nftRunner()
	root := requireRootFS(t, lab.KindHooks)
	r.start()
	r.startWatchHook("nft.sh", "unshare", "-m", "sh", "-c", chrootNftScript, "sh", root)

	client4 := netip.MustParseAddr("198.18.1.7")
	client6 := netip.MustParseAddr("2001:db8:bad::1")
	r.mustCtl("block", client4.String(), client6.String())
	r.eventually("the hook runs", func() bool { return strings.Contains(nft("list", "ruleset"), " drop") })

	for _, tt := range []struct {
		settings    string
		rule        string // shows that nftables has the settings
		wantDropped string
	}{
		{"", "dport 25 ", "IPv4:25 IPv6:25"},
		{"ports: {mx: [2525, 26]}", "dport 2525 ", "IPv4:26 IPv4:2525 IPv6:26 IPv6:2525"},
		{"exempt: [" + lab.MX4.String() + "]", "ip daddr", "IPv6:25"},
		{"exempt: ['" + lab.MX6.String() + "']", "ip6 daddr", "IPv4:25"},
	} {
		r.mustStop()
		r.writeConfig(config + tt.settings + "\n")
		r.start()
		r.eventually("nftables has the settings and both blocks", func() bool {
			rules := nft("list", "ruleset")
			return strings.Contains(rules, tt.rule) && strings.Count(rules, " drop") == 2
		})

		var dropped []string
		probe := func(family string, client, server netip.Addr) {
			for _, port := range []uint16{25, 26, 587, 2525} {
				if r.connectTimesOut(client, netip.AddrPortFrom(server, port)) {
					dropped = append(dropped, fmt.Sprintf("%s:%d", family, port))
				}
			}
		}
		probe("IPv4", client4, lab.MX4)
		probe("IPv6", client6, lab.MX6)
		if got := strings.Join(dropped, " "); got != tt.wantDropped {
			t.Errorf("with %q, the closed ports are %q, want %q", tt.settings, got, tt.wantDropped)
		}
	}
}

// TestWatchHookReadsThePortsInItsSandbox runs a hook under the packaged unit.
func TestWatchHookReadsThePortsInItsSandbox(t *testing.T) {
	const hook = "#!/bin/sh\nread -r all && cat \"$MXSHIELD_PORTS_FILE\" >ports && exec cat >/dev/null\n"
	m := bootMachineWithOptions(t, noLogConfig+"ports: {mx: [25, 2525]}\n", lab.SystemdOptions{
		Files: map[string]string{"/etc/mxshield/hooks/ports.sh": hook},
		Copy:  map[string]string{"/usr/local/bin/mxshieldctl": filepath.Join(binDir, "mxshieldctl")},
	})
	m.awaitAgent()

	m.run("systemctl", "start", "mxshield-watch@ports.sh")
	m.eventually("the hook has read the ports", func() bool {
		text, _ := m.systemd.Run("cat", "/var/lib/mxshield-watch/ports")
		return string(text) == "mx 25 2525\nexempt\n"
	})
}

// nftFiles returns the files that add nft to the lab's Debian.
func nftFiles(t *testing.T) map[string]string {
	t.Helper()
	root := requireRootFS(t, lab.KindHooks)
	files := map[string]string{"/usr/sbin/nft": filepath.Join(root, "usr/sbin/nft")}
	for _, library := range []string{"nftables", "nftnl", "jansson", "edit", "bsd"} {
		found, _ := filepath.Glob(filepath.Join(root, "usr/lib/*/lib"+library+".so.*"))
		for _, path := range found {
			files["/usr/lib/"+filepath.Base(path)] = path
		}
	}
	return files
}

// enableNftHookScript installs nft.sh as a watch hook, grants its unit CAP_NET_ADMIN, and starts it.
const enableNftHookScript = `install -D /usr/share/mxshield/hooks/nft.sh -t /etc/mxshield/hooks
mkdir /etc/systemd/system/mxshield-watch@nft.sh.service.d
printf '[Service]\nAmbientCapabilities=CAP_NET_ADMIN\n' \
	>/etc/systemd/system/mxshield-watch@nft.sh.service.d/override.conf
systemctl enable --now mxshield-watch@nft.sh`

// enableFirewallHook sets up nft.sh as the manual describes, and checks that off empties its table although the agent
// hangs.
func (m *systemdMachine) enableFirewallHook() {
	m.t.Helper()
	m.run("sh", "-ec", enableNftHookScript)
	drops := func() bool { return strings.Contains(m.run("nft", "list", "ruleset"), " drop") }
	m.eventually("nftables drops", drops)
	expectContains(m.t, "status --long", m.run("mxshieldctl", "status", "--long"), "/etc/mxshield/hooks/nft.sh, pid")

	m.run("systemctl", "kill", "--signal=STOP", "mxshield-agent")
	m.run("mxshieldctl", "off")
	m.eventually("nftables drops nothing", func() bool { return !drops() })

	m.run("systemctl", "kill", "--signal=CONT", "mxshield-agent")
	m.run("mxshieldctl", "on")
	m.eventually("nftables drops again", drops)
}
