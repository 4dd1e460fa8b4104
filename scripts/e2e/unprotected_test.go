//go:build linux

package e2e

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// This file tests mail servers that clients reach at an address or port other than the usual one.

// newMacvlanContainer returns a network namespace with the addresses of the second mail host, on a macvlan interface
// whose parent is the mail host's eth0.
func (r *rig) newMacvlanContainer(l *lab.Lab) *lab.Host {
	r.t.Helper()
	container, err := l.NewHost("macvlan")
	if err != nil {
		r.t.Fatal(err)
	}

	err = r.host.Do(func() error {
		namespace, err := os.Open(container.Netns())
		if err != nil {
			return err
		}
		defer namespace.Close()
		parent, err := netlink.LinkByName("eth0")
		if err != nil {
			return err
		}

		attrs := netlink.LinkAttrs{
			Name:        "net0",
			ParentIndex: parent.Attrs().Index,
			Namespace:   netlink.NsFd(namespace.Fd()),
		}
		return netlink.LinkAdd(&netlink.Macvlan{LinkAttrs: attrs})
	})
	testenv.Require(r.t, testenv.KernelFeature("macvlan", err, unix.EOPNOTSUPP))

	err = errors.Join(container.SetLinkState("net0", true),
		container.AddAddr("net0", netip.PrefixFrom(lab.MXAddr4(1), 24)),
		container.AddAddr("net0", netip.PrefixFrom(lab.MXAddr6(1), 64)),
		container.AddRoute("net0", netip.MustParsePrefix("0.0.0.0/0"), lab.Router4),
		container.AddRoute("net0", netip.MustParsePrefix("::/0"), lab.Router6))
	if err != nil {
		r.t.Fatal(err)
	}
	return container
}

// awaitNote waits until the notes in the status contain text.
func (r *rig) awaitNote(text string) {
	r.t.Helper()
	r.eventually(fmt.Sprintf("status notes %q", text), func() bool {
		return strings.Contains(strings.Join(r.status().Notes, "\n"), text)
	})
}

// TestPostfixOnMacvlanIsProtected starts Postfix in a container after the agent, on a host that runs Postfix as a null
// client. The agent must find the container, use its settings and close the sessions of its attackers.
func TestPostfixOnMacvlanIsProtected(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	r, l := newContainerRig(t, "")
	r.startPostfix(lab.Options{Main: map[string]string{"inet_interfaces": "loopback-only"}})
	r.start()
	r.awaitNote("no process is listening on a protected port")

	// The container starts, with its own mynetworks.
	trusted := netip.MustParsePrefix("203.0.113.128/25")
	options := lab.Options{HardErrorLimit: 100, MyNetworks: []netip.Prefix{trusted}}
	container := r.newMacvlanContainer(l)
	root := requireRootFS(t, lab.KindPostfix)
	postfix, err := lab.StartPostfix(t.Context(), container, root, filepath.Join(r.dir, "postfix1"), options)
	if err != nil {
		t.Fatal(err)
	}
	r.mta = postfix
	inTrusted := trusted.Addr().Next()
	r.eventually("the container's mynetworks is exempt", func() bool { return r.isNeverBlocked(inTrusted) })

	// The sessions of blocked clients are closed in the container.
	attacker4 := lab.Sources(lab.Attack4, 1)[0]
	attacker6 := lab.Sources(lab.Attack6, 1)[0]
	server4 := netip.AddrPortFrom(lab.MXAddr4(1), 25)
	server6 := netip.AddrPortFrom(lab.MXAddr6(1), 25)
	go r.attackAndLinger(attacker4, server4)
	go r.attackAndLinger(attacker6, server6)
	r.awaitSessionsEnded("198.18.", attacker4)
	r.awaitSessionsEnded("2001:db8:bad:", attacker6)
	r.expectDelivery(lab.Legitimate4, server4, lab.LegitimateOptions{})
	expectLacks(t, "notes", strings.Join(r.status().Notes, "\n"), "container")
}

// TestNamesUnprotectedPostfixPort adds services to a running Postfix, and checks that the agent names the one that
// accepts SMTP on a port that it does not protect. The agent has no root helper.
func TestNamesUnprotectedPostfixPort(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	r := newRig(t, lab.Options{}, "")
	postfix := r.mta.(*lab.Postfix)
	log := filepath.Join(r.dir, "mail.log")
	mustSucceed(t, os.WriteFile(log, nil, 0o644))
	logs := fmt.Sprintf("logs: [{file: %s}]\n", log)
	r.writeConfig(logs)
	r.serveTCP(":8080", func(c net.Conn) { _, _ = io.Copy(io.Discard, c) }) // not a mail server, so it gets no note
	r.start()

	// Of the new services, only the first accepts SMTP from other hosts.
	masterCF := filepath.Join(postfix.ConfDir(), "master.cf")
	services := readFile(t, masterCF) + `8025 inet n - n - - smtpd
127.0.0.1:10025 inet n - n - - smtpd
628 inet n - n - - qmqpd
`
	mustSucceed(t, os.WriteFile(masterCF, []byte(services), 0o644))
	mustSucceed(t, postfix.Reload(t.Context()))

	const note = "the mail server accepts SMTP on unprotected port 8025, "
	r.awaitNote(note)
	out, _ := r.runAgentCheck()
	expectContains(t, "check", out, note)

	// Blocked clients appear in the log, as if they had used that port. The timestamps are ahead, because a connection
	// right after a block does not count as a bypass.
	var lines strings.Builder
	for _, a := range lab.Sources(lab.Attack4, 3) {
		r.mustCtl("block", a.String())
		stamp := time.Now().Add(20 * time.Second).UTC().Format("2006-01-02T15:04:05.000000+00:00")
		fmt.Fprintf(&lines, "%s mx1 postfix/smtpd[9]: connect from unknown[%s]\n", stamp, a)
	}
	mustSucceed(t, os.WriteFile(log, []byte(lines.String()), 0o644))
	r.awaitWarning("3 blocked clients reached the mail server", note)

	// The note goes away when the port is protected.
	r.stop()
	r.writeConfig(logs + "ports: {mx: [25, 8025]}\n")
	out, _ = r.runAgentCheck()
	expectLacks(t, "check with the port in the config", out, "unprotected")
}

// TestNamesUnprotectedPortOfOtherServers checks the process names by which the root helper recognizes these servers.
func TestNamesUnprotectedPortOfOtherServers(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		kind  lab.Kind
		extra string // server config that adds the public port 8025
	}{
		"exim":      {lab.KindExim, "local_interfaces = 0.0.0.0 : 0.0.0.0.8025 : 127.0.0.1.10025\n"},
		"opensmtpd": {lab.KindOpenSMTPD, "listen on 0.0.0.0 port 8025\nlisten on 127.0.0.1 port 10025\n"},
		"sendmail":  {lab.KindSendmail, "DAEMON_OPTIONS(`Port=8025, Name=ALT')dnl\n"},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Require(t, testenv.Long)
			r := newRigWithoutMTA(t, noLogConfig)
			root := requireRootFS(t, tt.kind)
			options := lab.Options{Extra: tt.extra}
			_, err := lab.StartDaemon(t.Context(), r.host, tt.kind, root, filepath.Join(r.dir, "mta"), options)
			if err != nil {
				t.Fatal(err)
			}

			r.serveHookSocket("")
			r.start()
			r.awaitNote("the mail server accepts SMTP on unprotected port 8025, ")
		})
	}
}

// recreateContainerScript is the format of a shell script that replaces the named Postfix container by one with the
// same command and volumes, and with the given options of docker run.
const recreateContainerScript = `script=$(docker inspect --format '{{index .Config.Cmd 2}}' %[1]s)
docker rm --force %[1]s
docker run --detach --name %[1]s %[2]s --tmpfs /run --volume /shared/%[1]s/conf:/etc/postfix \
	--volume /shared/%[1]s/dovecot:/etc/dovecot postfix sh -ec "$script"`

// TestFollowsDockerFromPublishedPortsToMacvlan checks the arguments of a real docker-proxy, and a move of the mail
// server to a macvlan network while the agent runs.
func TestFollowsDockerFromPublishedPortsToMacvlan(t *testing.T) {
	r := newDockerRig(t)
	r.runPostfix("bridge", netip.MustParsePrefix("203.0.113.128/25"))
	r.serveHookSocket("")
	r.start()

	recreate := func(options string) { r.shell(fmt.Sprintf(recreateContainerScript, mailContainer, options)) }

	// Of these ports, only 2525 is unprotected, public and leads to the mail server.
	recreate("--publish 25:25 --publish 2525:25 --publish 8080:80 --publish 127.0.0.1:2600:25")
	r.awaitNote("the mail server accepts SMTP on unprotected port 2525, ")

	r.shell("docker network create --driver macvlan --subnet 192.0.2.0/24 --opt parent=eth0 direct")
	recreate("--network direct --ip " + lab.MXAddr4(1).String())
	r.eventually("the settings of the container on the macvlan network are in use", func() bool {
		list := r.status().Containers
		return len(list) == 1 && list[0].Address == lab.MXAddr4(1) && list[0].Settings
	})
}
