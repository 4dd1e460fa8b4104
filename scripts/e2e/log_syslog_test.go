//go:build linux

package e2e

import (
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
)

// listeningUDPPorts returns the addresses of the unconnected UDP sockets in the agent's network namespace, where no
// other process has any. These sockets accept datagrams from any sender, unlike the connected ones used for DNS
// queries.
func (r *rig) listeningUDPPorts() (open []string) {
	r.t.Helper()
	for _, name := range []string{"udp", "udp6"} {
		b, err := os.ReadFile(fmt.Sprintf("/proc/%d/net/%s", r.agent.Process.Pid, name))
		if err != nil {
			r.t.Fatal(err)
		}
		for line := range strings.Lines(string(b)) {
			const unconnected = "07" // TCP_CLOSE, which /proc also shows for unconnected UDP sockets
			f := strings.Fields(line)
			if len(f) < 4 || f[3] != unconnected {
				continue
			}
			at, port, _ := strings.Cut(f[1], ":")
			raw, err := hex.DecodeString(at)
			n, err2 := strconv.ParseUint(port, 16, 16)
			if err := errors.Join(err, err2); err != nil {
				r.t.Fatalf("%q: %v", line, err)
			}
			for word := range slices.Chunk(raw, 4) { // each 32-bit word is in host byte order
				slices.Reverse(word)
			}
			a, _ := netip.AddrFromSlice(raw)
			open = append(open, netip.AddrPortFrom(a, uint16(n)).String())
		}
	}
	return open
}

// sendDatagram sends a UDP datagram from a host and waits for a response. It returns syscall.ECONNREFUSED if nothing
// listens on the port.
func sendDatagram(t *testing.T, from *lab.Host, to, text string) error {
	t.Helper()
	var c net.Conn
	if err := from.Do(func() (err error) { c, err = net.Dial("udp", to); return err }); err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := c.Write([]byte(text)); err != nil {
		return err
	}
	_ = c.SetReadDeadline(time.Now().Add(waitTimeout))
	_, err := c.Read(make([]byte, 1))
	return err
}

// TestSyslogInputListensOnlyOnLoopback checks that a syslog input on a Unix socket opens no network port, and that a
// UDP input opens exactly one port, which must be on loopback.
func TestSyslogInputListensOnlyOnLoopback(t *testing.T) {
	r := newRigWithoutMTA(t, "")
	path := filepath.Join(r.dir, "log")
	line := func(a netip.Addr) string {
		return fmt.Sprintf("<22>%s mx1 postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 <x@example.org>: Recipient address rejected: User unknown in virtual mailbox table; from=<s@example.net> to=<x@example.org> proto=ESMTP helo=<h>",
			time.Now().Format(time.Stamp), a)
	}
	known := func(a netip.Addr) {
		t.Helper()
		r.eventually(a.String()+" is known", func() bool { return eventCount(r.why(a), "unknown_recipient") == 1 })
	}
	following := func() {
		t.Helper()
		r.eventually("all inputs follow", func() bool {
			in := r.status().Inputs
			for _, i := range in {
				if i.State != "following" {
					return false
				}
			}
			return len(in) > 0
		})
	}
	sources := lab.Sources(lab.Attack4, 4)

	r.writeConfig(fmt.Sprintf("logs: [{syslog: \"unixgram:%s\"}]\n", path))
	r.start()
	following()
	c, err := net.Dial("unixgram", path)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := c.Write([]byte(line(sources[0]))); err != nil {
		t.Fatal(err)
	}
	known(sources[0])
	if open := r.listeningUDPPorts(); len(open) > 0 {
		t.Errorf("UDP ports are open although none is configured: %v", open)
	}
	if err := sendDatagram(t, r.host, "127.0.0.1:514", line(sources[1])); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("a datagram to port 514: %v", err)
	}
	r.stop()

	for i, at := range []string{"127.0.0.1:5514", "[::1]:5514"} {
		r.writeConfig(fmt.Sprintf("logs: [{syslog: \"unixgram:%s\"}, {syslog: \"udp:%s\"}]\n", path, at))
		r.start()
		following()
		if open := r.listeningUDPPorts(); !slices.Equal(open, []string{at}) {
			t.Errorf("open ports are %v, want %s", open, at)
		}
		if err := r.host.Do(func() error {
			c, err := net.Dial("udp", at)
			if err == nil {
				defer c.Close()
				_, err = c.Write([]byte(line(sources[2+i])))
			}
			return err
		}); err != nil {
			t.Fatal(err)
		}
		known(sources[2+i])
		for _, a := range []netip.Addr{lab.MX4, lab.MX6} {
			if err := sendDatagram(t, r.topology.Net, netip.AddrPortFrom(a, 5514).String(), line(sources[1])); !errors.Is(err, syscall.ECONNREFUSED) {
				t.Errorf("a datagram from outside to %s: %v", a, err)
			}
		}
		r.stop()
	}
	for _, at := range []string{"0.0.0.0:5514", "[::]:5514", netip.AddrPortFrom(lab.MX4, 5514).String()} {
		r.writeConfig(fmt.Sprintf("logs: [{syslog: \"udp:%s\"}]\n", at))
		r.launch()
		if code := r.wait(); code == 0 {
			t.Errorf("%s: exit 0", at)
		}
		b, err := os.ReadFile(r.agentLogPath)
		if err != nil {
			t.Fatal(err)
		}
		if host, _, _ := net.SplitHostPort(at); !strings.Contains(string(b), host+" is not a loopback address") {
			t.Errorf("%s is rejected without an explanation:\n%s", at, lastBytes(b, 600))
		}
	}

	r.writeConfig(fmt.Sprintf("logs: [{syslog: \"unixgram:%s\"}]\n", path))
	r.start()
	if n := eventCount(r.why(sources[1]), "unknown_recipient"); n != 0 {
		t.Errorf("%v events of %s were accepted from an unconfigured port", n, sources[1])
	}
}
