//go:build linux

package lab

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// DNSRoot returns a private root file system that contains the resolver unbound and the DNSBL server rbldnsd; see
// PostfixRoot for how it is built and cached. The programs are run with that file system's own dynamic loader; see
// DNSServer.
func DNSRoot(ctx context.Context, cacheDir string, log func(string)) (string, error) {
	return Root(ctx, cacheDir, KindDNS, log)
}

// A DNSServer is a running server program, such as unbound or rbldnsd, in a host's network namespace. Lab.Close stops
// it.
type DNSServer struct {
	cmd     *exec.Cmd
	logPath string
	done    chan struct{}
}

// commandFromRoot returns a command that runs a program from the given root file system, with the dynamic loader and C
// library from there. Nothing is mounted, so the program sees the machine's files.
func commandFromRoot(host *Host, root, program string, args ...string) (*exec.Cmd, error) {
	loaders, _ := filepath.Glob(filepath.Join(root, "usr/lib/*/ld-linux-*.so.*"))
	if len(loaders) == 0 {
		return nil, fmt.Errorf("no dynamic loader in %s", root)
	}

	loader := loaders[0]
	loaderArgs := []string{"--library-path", filepath.Dir(loader), filepath.Join(root, program)}
	return host.Command(loader, append(loaderArgs, args...)...), nil
}

// Dig runs dig(1) from the root file system that DNSRoot returns, and returns the output.
func Dig(host *Host, root string, args ...string) (string, error) {
	cmd, err := commandFromRoot(host, root, "usr/bin/dig", args...)
	if err != nil {
		return "", err
	}
	out, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

// startProgram starts a server program from the given root file system and writes its output to a log file in dir.
func startProgram(host *Host, root, dir, program string, args ...string) (*DNSServer, error) {
	cmd, err := commandFromRoot(host, root, program, args...)
	if err != nil {
		return nil, err
	}

	s := &DNSServer{cmd: cmd, logPath: filepath.Join(dir, filepath.Base(program)+".log"), done: make(chan struct{})}
	out, err := os.Create(s.logPath)
	if err != nil {
		return nil, err
	}
	defer out.Close()

	s.cmd.Stdout, s.cmd.Stderr = out, out
	if err := s.cmd.Start(); err != nil {
		return nil, err
	}
	go func() {
		_ = s.cmd.Wait()
		close(s.done)
	}()
	return s, nil
}

// waitReady waits until ready returns true. It fails if the server exits or is not ready within 30 seconds.
func (s *DNSServer) waitReady(ctx context.Context, ready func() bool) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()

	for !ready() {
		select {
		case <-s.done:
			log, _ := os.ReadFile(s.logPath)
			return fmt.Errorf("%s exited: %s", s.cmd.Path, lastBytes(log, 500))
		case <-ctx.Done():
			log, _ := os.ReadFile(s.logPath)
			return fmt.Errorf("%s is not responding: %s", s.cmd.Path, lastBytes(log, 500))
		case <-time.After(20 * time.Millisecond):
		}
	}
	return nil
}

// StartRBLDNSD serves DNSBL zones on an address of host. zones maps each zone name and dataset type ("ip4set",
// "ip6trie", "ip4tset", ...) to its data; see rbldnsd(8).
func StartRBLDNSD(ctx context.Context, host *Host, root, dir string, at netip.AddrPort,
	zones map[string]map[string]string) (*DNSServer, error) {
	// Stay in the foreground (-n), and read the data files from dir (-w).
	args := []string{"-n", "-q", "-u", "nobody:nogroup", "-b", fmt.Sprintf("%s/%d", at.Addr(), at.Port()), "-w", dir}
	for zone, sets := range zones {
		for kind, text := range sets {
			file := zone + "." + kind
			if err := os.WriteFile(filepath.Join(dir, file), []byte(text), 0o644); err != nil {
				return nil, err
			}
			args = append(args, zone+":"+kind+":"+file)
		}
	}

	s, err := startProgram(host, root, dir, "usr/sbin/rbldnsd", args...)
	if err != nil {
		return nil, err
	}
	return s, s.waitReady(ctx, func() bool { return host.isUDPPortBound(at.Port()) })
}

// Reload makes rbldnsd read the files whose modification time or size has changed. It does not wait for that.
func (s *DNSServer) Reload() error { return s.cmd.Process.Signal(syscall.SIGHUP) }

// StartUnbound starts the resolver unbound on port 53 of an address of host. stubs maps zones to their name servers.
// Queries for any other zone go to forwarder.
func StartUnbound(ctx context.Context, host *Host, root, dir string, at netip.Addr,
	stubs map[string]netip.AddrPort, forwarder netip.AddrPort) (*DNSServer, error) {
	var b strings.Builder
	fmt.Fprintf(&b, `server:
  username: ""
  chroot: ""
  directory: %q
  pidfile: ""
  use-syslog: no
  do-daemonize: no
  interface: %s
  access-control: 0.0.0.0/0 allow
  access-control: ::0/0 allow
  do-not-query-localhost: no
  module-config: "iterator"
  num-threads: 1
  do-ip6: no
  infra-host-ttl: 1
  # What stands in front of private and reserved addresses by default.
  unblock-lan-zones: yes
  local-zone: "test." nodefault
  serve-expired: no
remote-control:
  control-enable: no
`, dir, at)
	for zone, stub := range stubs {
		fmt.Fprintf(&b, "stub-zone:\n  name: %q\n  stub-addr: %s@%d\n  stub-no-cache: yes\n",
			zone, stub.Addr(), stub.Port())
	}
	fmt.Fprintf(&b, "forward-zone:\n  name: \".\"\n  forward-addr: %s@%d\n", forwarder.Addr(), forwarder.Port())

	conf := filepath.Join(dir, "unbound.conf")
	if err := os.WriteFile(conf, []byte(b.String()), 0o644); err != nil {
		return nil, err
	}

	server, err := startProgram(host, root, dir, "usr/sbin/unbound", "-d", "-c", conf)
	if err != nil {
		return nil, err
	}
	return server, server.waitReady(ctx, func() bool { return host.isUDPPortBound(53) })
}

// isUDPPortBound reports whether a socket on the host is bound to the UDP port.
func (h *Host) isUDPPortBound(port uint16) bool {
	bound := false
	_ = h.Do(func() error {
		sockets, err := os.ReadFile("/proc/thread-self/net/udp")
		// The file shows a socket on port 53 without a peer as "0100007F:0035 00000000:0000".
		bound = err == nil && strings.Contains(string(sockets), fmt.Sprintf(":%04X 00000000:0000", port))
		return err
	})
	return bound
}

// ListenPacket opens a UDP socket in the host's namespace.
func (h *Host) ListenPacket(ctx context.Context, addr string) (pc net.PacketConn, err error) {
	err = h.Do(func() error {
		pc, err = (&net.ListenConfig{}).ListenPacket(ctx, "udp", addr)
		return err
	})
	return pc, err
}

// DialDNS opens a UDP or TCP connection from the host's namespace. Its signature matches resolve.Options.Dial.
func (h *Host) DialDNS(ctx context.Context, network, addr string) (c net.Conn, err error) {
	err = h.Do(func() error {
		c, err = (&net.Dialer{}).DialContext(ctx, network, addr)
		return err
	})
	return c, err
}
