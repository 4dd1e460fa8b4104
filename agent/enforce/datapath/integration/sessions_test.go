package integration_test

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/enforce/datapath"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/lib/wake"
	"github.com/mxshield/mxshield/bpf"
)

// A session is a TCP connection over loopback.
type session struct{ client, server net.Conn }

func openSession(t *testing.T, l net.Listener) session {
	t.Helper()
	client, err := net.Dial("tcp", l.Addr().String())
	must(t, err)
	t.Cleanup(func() { client.Close() })

	server, err := l.Accept()
	must(t, err)
	t.Cleanup(func() { server.Close() })
	return session{client, server}
}

// isOpen reports whether a reply of the server reaches the client.
func (s session) isOpen() bool {
	const reply = "250 OK\r\n"
	if _, err := io.WriteString(s.server, reply); err != nil {
		return false
	}
	_, err := io.ReadFull(s.client, make([]byte, len(reply)))
	return err == nil
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// closeSessions blocks 127.0.0.1, and lets the datapath close sessions for a simulated minute.
func closeSessions(t *testing.T, o datapath.Options) {
	synctest.Test(t, func(t *testing.T) {
		o.Table = block.New(block.Options{Origin: "mx1"})
		client := netip.MustParsePrefix("127.0.0.1/32")
		entry := block.Entry{Prefix: client, Kind: block.Block, Cause: block.Manual, Scope: block.ScopeAll}
		_, err := o.Table.Apply(entry, time.Now())
		must(t, err)

		o.BlocksChanged = wake.New()
		_, ports, _ := datapath.New(o)
		ports.CloseBlockedSessions()

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		must(t, ports.Closer().Run(ctx))
		must(t, ports.Closer().Status().Err)
	})
}

func TestBlockClosesNoSessionInTrialOrWhileOff(t *testing.T) {
	pins := filepath.Join(agenttest.MountBPFFS(t), "pins")
	log := slog.New(slog.DiscardHandler)
	shield, err := bpf.Open(bpf.Options{
		Pins:       pins,
		Interfaces: []string{"lo"},
		Trials:     true,
		MaxExact:   1024,
		MaxCIDRs:   1024,
		Log:        log,
	})
	must(t, err)
	t.Cleanup(shield.Close) // it is never attached
	must(t, shield.ActivateTrials(true))

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer listener.Close()
	port := listener.Addr().(*net.TCPAddr).AddrPort().Port()

	ordinary := openSession(t, listener)
	inTrial := openSession(t, listener)
	must(t, shield.AdmitTrial(netip.MustParseAddrPort(inTrial.client.LocalAddr().String()), port, time.Hour))

	options := datapath.Options{
		Ports:     config.Ports{MX: []uint16{port}, MailboxOff: true},
		Socket:    filepath.Join(t.TempDir(), "control.sock"),
		Shield:    shield,
		OffMarker: new(control.Marker),
		Warnings:  health.NewWarnings(log),
		Log:       log,
	}
	closeSessions(t, options)
	if !ordinary.isOpen() {
		t.Error("a session was closed while mxshield is off")
	}

	options.OffMarker = nil
	closeSessions(t, options)
	if ordinary.isOpen() {
		t.Error("the ordinary session of a blocked client is still open")
	}
	if !inTrial.isOpen() {
		t.Error("the session of a trial was closed")
	}
}
