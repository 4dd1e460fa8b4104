//go:build linux

package e2e

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"sync"

	"github.com/mxshield/mxshield/scripts/lab"
)

// This file sets up mail servers in containers, whose ports the mail host publishes by DNAT.

// newContainer attaches a new network namespace to the mail host, with the addresses of the container number n.
func (r *rig) newContainer(l *lab.Lab, name string, n int) *lab.Host {
	r.t.Helper()
	container, err := l.NewHost(name)
	mustSucceed(r.t, err)
	mustSucceed(r.t, r.host.AttachContainer(container, n))
	return container
}

// publishPortRules is the format of the nftables rules with which a container engine publishes a port. Its arguments
// are the public port, the container's IPv4 and IPv6 address, and the port in the container.
const publishPortRules = `table inet nat {
	chain prerouting {
		type nat hook prerouting priority dstnat
		iifname eth0 meta nfproto ipv4 tcp dport %[1]d dnat ip to %[2]s:%[4]d
		iifname eth0 meta nfproto ipv6 tcp dport %[1]d dnat ip6 to [%[3]s]:%[4]d
	}
}`

// publishPort forwards a port on all addresses of the mail host to the container number n.
func (r *rig) publishPort(public uint16, n int, inner uint16) {
	r.t.Helper()
	nft := r.nftRunner()
	nft(fmt.Sprintf(publishPortRules, public, lab.ContainerAddr4(n), lab.ContainerAddr6(n), inner))
}

// startPostfixInContainer starts Postfix in a new container with the number 0. The mail host has no postconf.
func (r *rig) startPostfixInContainer(l *lab.Lab, name string, o lab.Options) *lab.Postfix {
	r.t.Helper()
	container := r.newContainer(l, name, 0)
	root := requireRootFS(r.t, lab.KindPostfix)
	p, err := lab.StartPostfix(r.t.Context(), container, root, filepath.Join(r.dir, name), o)
	if err != nil {
		r.t.Fatal(err)
	}
	r.mta = p
	return p
}

// privateRunScript mounts an empty /run in which the root helper's socket is a link to $0, and then runs the command in
// its arguments. It needs its own mount namespace.
const privateRunScript = `mount -t tmpfs -o mode=755 tmpfs /run
ln -s "$0" /run/mxshield-hook.sock
exec "$@"`

// serveHookSocket does for the rig's agent what mxshield-hook.socket does: it starts the root helper for each
// connection. The agent gets a private /run, so that it does not reach the socket of the machine.
func (r *rig) serveHookSocket(config string) {
	r.t.Helper()

	// The helper trusts only a config that belongs to root, which the rig's directory does not.
	dir := r.t.TempDir()
	configPath := filepath.Join(dir, "mxshield.yaml")
	socket := filepath.Join(r.dir, "hook.sock")
	if err := os.WriteFile(configPath, []byte(config), 0o600); err != nil {
		r.t.Fatal(err)
	}

	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: socket})
	mustSucceed(r.t, err)
	mustSucceed(r.t, os.Chown(socket, agentUID, agentUID))

	var helpers sync.WaitGroup
	r.t.Cleanup(func() {
		listener.Close()
		helpers.Wait()
	})

	// Like systemd, pass each connection to a new helper as its standard input.
	serve := func(conn *net.UnixConn, helper *exec.Cmd) {
		defer conn.Close()
		if stdin, err := conn.File(); err == nil {
			defer stdin.Close()
			helper.Stdin = stdin
			_ = helper.Run() // the agent reports a failure
		}
	}
	host := r.host
	helpers.Go(func() {
		for {
			conn, err := listener.AcceptUnix()
			if err != nil {
				return
			}
			helper := host.Command(filepath.Join(binDir, "mxshield-agent"), "--config", configPath, "hook")
			helpers.Go(func() { serve(conn, helper) })
		}
	})

	r.commandPrefix = []string{"unshare", "--mount", "sh", "-ec", privateRunScript, socket}
}
