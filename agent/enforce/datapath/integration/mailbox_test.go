package integration_test

import (
	"net"
	"slices"
	"testing"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

func TestDryRunReportsMailboxPorts(t *testing.T) {
	agenttest.NewNetns(t)
	agenttest.LinkUp(t, "lo")
	agent := agenttest.New(t, agenttest.Config(func(c *config.Config) { c.DryRun = true }))
	listener, err := net.Listen("tcp4", ":143")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	agent.Ports.DetectMailboxPorts()

	if got := agent.Server.Status().Ports.Mailbox; !slices.Equal(got, []uint16{143}) {
		t.Errorf("the status has the IMAP/POP3 ports %v, want 143", got)
	}
}
