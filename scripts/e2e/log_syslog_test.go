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
	const unconnected = "07" // TCP_CLOSE, which /proc also shows for unconnected UDP sockets
	for _, name := range []string{"udp", "udp6"} {
		table := readFile(r.t, fmt.Sprintf("/proc/%d/net/%s", r.agent.Process.Pid, name))
		for line := range strings.Lines(table) {
			fields := strings.Fields(line)
			if len(fields) >= 4 && fields[3] == unconnected {
				open = append(open, parseProcAddr(r.t, fields[1]).String())
			}
		}
	}
	return open
}

// parseProcAddr parses a socket address from a table in /proc/net.
func parseProcAddr(t *testing.T, field string) netip.AddrPort {
	t.Helper()
	hexAddr, hexPort, _ := strings.Cut(field, ":")
	raw, addrErr := hex.DecodeString(hexAddr)
	port, portErr := strconv.ParseUint(hexPort, 16, 16)
	if err := errors.Join(addrErr, portErr); err != nil {
		t.Fatalf("parse the socket address %q: %v", field, err)
	}

	for word := range slices.Chunk(raw, 4) { // each 32-bit word is in host byte order
		slices.Reverse(word)
	}
	addr, _ := netip.AddrFromSlice(raw)
	return netip.AddrPortFrom(addr, uint16(port))
}

// dialUDP opens a UDP socket on a host.
func dialUDP(t *testing.T, from *lab.Host, to string) (conn net.Conn) {
	t.Helper()
	err := from.Do(func() (err error) {
		conn, err = net.Dial("udp", to)
		return err
	})
	mustSucceed(t, err)
	return conn
}

// sendDatagram sends a UDP datagram from a host and waits for a response. It returns syscall.ECONNREFUSED if nothing
// listens on the port.
func sendDatagram(t *testing.T, from *lab.Host, to, text string) error {
	t.Helper()
	conn := dialUDP(t, from, to)
	defer conn.Close()

	if _, err := conn.Write([]byte(text)); err != nil {
		return err
	}
	_ = conn.SetReadDeadline(time.Now().Add(waitTimeout))
	_, err := conn.Read(make([]byte, 1))
	return err
}

// TestSyslogInputListensOnlyOnLoopback checks that a syslog input on a Unix socket opens no network port, and that a
// UDP input opens exactly one port, which must be on loopback.
func TestSyslogInputListensOnlyOnLoopback(t *testing.T) {
	r := newRigWithoutMTA(t, "")
	path := filepath.Join(r.dir, "log")
	line := func(a netip.Addr) string {
		message := rejectMessage(a, "x@example.org")
		return fmt.Sprintf("<22>%s mx1 postfix/smtpd[7]: %s", time.Now().Format(time.Stamp), message)
	}
	awaitEvent := func(a netip.Addr) {
		t.Helper()
		r.eventually(a.String()+" is known", func() bool { return eventCount(r.why(a), "unknown_recipient") == 1 })
	}
	awaitInputs := func() {
		t.Helper()
		r.eventually("all inputs follow", func() bool {
			inputs := r.status().Inputs
			for _, input := range inputs {
				if input.State != "following" {
					return false
				}
			}
			return len(inputs) > 0
		})
	}
	sources := lab.Sources(lab.Attack4, 4)

	// A Unix socket opens no port.
	r.writeConfig(fmt.Sprintf("logs: [{syslog: \"unixgram:%s\"}]\n", path))
	r.start()
	awaitInputs()
	c, err := net.Dial("unixgram", path)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := c.Write([]byte(line(sources[0]))); err != nil {
		t.Fatal(err)
	}
	awaitEvent(sources[0])

	if open := r.listeningUDPPorts(); len(open) > 0 {
		t.Errorf("UDP ports are open although none is configured: %v", open)
	}
	if err := sendDatagram(t, r.host, "127.0.0.1:514", line(sources[1])); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("a datagram to port 514 gave %v, want ECONNREFUSED", err)
	}
	r.stop()

	// A UDP input is reachable from the host only.
	for i, at := range []string{"127.0.0.1:5514", "[::1]:5514"} {
		r.writeConfig(fmt.Sprintf("logs: [{syslog: \"unixgram:%s\"}, {syslog: \"udp:%s\"}]\n", path, at))
		r.start()
		awaitInputs()
		if open := r.listeningUDPPorts(); !slices.Equal(open, []string{at}) {
			t.Errorf("open ports are %v, want %s", open, at)
		}
		udp := dialUDP(t, r.host, at)
		_, err := udp.Write([]byte(line(sources[2+i])))
		udp.Close()
		mustSucceed(t, err)
		awaitEvent(sources[2+i])

		for _, a := range []netip.Addr{lab.MX4, lab.MX6} {
			err := sendDatagram(t, r.topology.Net, netip.AddrPortFrom(a, 5514).String(), line(sources[1]))
			if !errors.Is(err, syscall.ECONNREFUSED) {
				t.Errorf("a datagram from outside to %s gave %v, want ECONNREFUSED", a, err)
			}
		}
		r.stop()
	}

	// Other addresses are rejected in the config.
	for _, at := range []string{"0.0.0.0:5514", "[::]:5514", netip.AddrPortFrom(lab.MX4, 5514).String()} {
		r.writeConfig(fmt.Sprintf("logs: [{syslog: \"udp:%s\"}]\n", at))
		r.launch()
		if code := r.wait(); code == 0 {
			t.Errorf("with a syslog input on %s, the agent exited with code 0, want an error", at)
		}
		b, err := os.ReadFile(r.agentLogPath)
		if err != nil {
			t.Fatal(err)
		}
		if host, _, _ := net.SplitHostPort(at); !strings.Contains(string(b), host+" is not a loopback address") {
			t.Errorf("%s is rejected without an explanation:\n%s", at, lastBytes(b, 600))
		}
	}

	// None of the stray datagrams was counted.
	r.writeConfig(fmt.Sprintf("logs: [{syslog: \"unixgram:%s\"}]\n", path))
	r.start()
	if n := eventCount(r.why(sources[1]), "unknown_recipient"); n != 0 {
		t.Errorf("%v events of %s were accepted from an unconfigured port", n, sources[1])
	}
}
