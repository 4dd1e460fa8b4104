//go:build linux

package e2e

import (
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"net/netip"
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
			if len(fields) < 4 {
				continue
			}
			if localAddr, state := fields[1], fields[3]; state == unconnected {
				open = append(open, parseProcAddr(r.t, localAddr).String())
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

// syslogRejection returns a syslog datagram with the priority mail.info, in which Postfix rejects a recipient from a.
func syslogRejection(a netip.Addr) string {
	message := rejectMessage(a, "x@example.org")
	return fmt.Sprintf("<22>%s mx1 postfix/smtpd[7]: %s", time.Now().Format(time.Stamp), message)
}

// awaitAllInputsFollowed waits until the agent has at least one input, and follows all of them.
func (r *rig) awaitAllInputsFollowed() {
	r.t.Helper()
	r.eventually("all inputs are followed", func() bool {
		inputs := r.status().Inputs
		for _, input := range inputs {
			if input.State != "following" {
				return false
			}
		}
		return len(inputs) > 0
	})
}

// TestSyslogInputListensOnlyOnLoopback checks that a syslog input on a Unix socket opens no network port, and that a
// UDP input opens exactly one port, which must be on loopback.
func TestSyslogInputListensOnlyOnLoopback(t *testing.T) {
	r := newRigWithoutMTA(t, "")
	path := filepath.Join(r.dir, "log")
	awaitEvent := func(a netip.Addr) {
		t.Helper()
		r.eventually(a.String()+" is known", func() bool { return eventCount(r.why(a), "unknown_recipient") == 1 })
	}

	// Each way of sending has its own client, so that the events show which datagrams have arrived.
	sources := lab.Sources(lab.Attack4, 4)
	viaUnixSocket := sources[0]
	viaClosedPort := sources[1]
	viaLoopback := sources[2:] // one for IPv4, and one for IPv6

	// A Unix socket opens no port.
	r.writeConfig(fmt.Sprintf("logs: [{syslog: \"unixgram:%s\"}]\n", path))
	r.start()
	r.awaitAllInputsFollowed()
	conn, err := net.Dial("unixgram", path)
	mustSucceed(t, err)
	defer conn.Close()
	_, err = conn.Write([]byte(syslogRejection(viaUnixSocket)))
	mustSucceed(t, err)
	awaitEvent(viaUnixSocket)

	if open := r.listeningUDPPorts(); len(open) > 0 {
		t.Errorf("UDP ports are open although none is configured: %v", open)
	}
	err = sendDatagram(t, r.host, "127.0.0.1:514", syslogRejection(viaClosedPort))
	if !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("a datagram to port 514 gave %v, want ECONNREFUSED", err)
	}
	r.stop()

	// A UDP input is reachable from the host only.
	for i, at := range []string{"127.0.0.1:5514", "[::1]:5514"} {
		r.writeConfig(fmt.Sprintf("logs: [{syslog: \"unixgram:%s\"}, {syslog: \"udp:%s\"}]\n", path, at))
		r.start()
		r.awaitAllInputsFollowed()
		if open := r.listeningUDPPorts(); !slices.Equal(open, []string{at}) {
			t.Errorf("open ports are %v, want %s", open, at)
		}

		udp := dialUDP(t, r.host, at)
		_, err := udp.Write([]byte(syslogRejection(viaLoopback[i])))
		udp.Close()
		mustSucceed(t, err)
		awaitEvent(viaLoopback[i])

		for _, a := range []netip.Addr{lab.MX4, lab.MX6} {
			publicAddr := netip.AddrPortFrom(a, 5514).String()
			err := sendDatagram(t, r.topology.Net, publicAddr, syslogRejection(viaClosedPort))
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

		host, _, _ := net.SplitHostPort(at)
		expectContains(t, "the agent's log", readFile(t, r.agentLogPath), host+" is not a loopback address")
	}

	// None of the stray datagrams was counted.
	r.writeConfig(fmt.Sprintf("logs: [{syslog: \"unixgram:%s\"}]\n", path))
	r.start()
	if n := eventCount(r.why(viaClosedPort), "unknown_recipient"); n != 0 {
		t.Errorf("%v events of %s were accepted from an unconfigured port", n, viaClosedPort)
	}
}
