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

func TestMailboxDetectionFollowsConfig(t *testing.T) {
	for _, tt := range []struct {
		config string
		want   []uint16
	}{
		{"ports: {submission: [465, 587, 2525]}", []uint16{143, 993}},
		{"ports: {mailbox: auto}", []uint16{143, 993}},
		{"ports: {submission: [587, 993]}", []uint16{143}},
		{"ports: {mx: [25, 143], submission: [110, 993, 995, 4190]}", nil},
		{"ports: {mailbox: off}", nil},
	} {
		t.Run(tt.config, func(t *testing.T) {
			parsed, err := config.Parse("test", []byte(tt.config))
			if err != nil {
				t.Fatal(err)
			}
			agenttest.NewNetns(t)
			agenttest.LinkUp(t, "lo")
			agent := agenttest.New(t, agenttest.Config(func(c *config.Config) {
				c.DryRun = true
				c.Ports = parsed.Ports
			}))

			for _, addr := range []string{":143", ":993"} {
				listener, err := net.Listen("tcp4", addr)
				if err != nil {
					t.Fatal(err)
				}
				defer listener.Close()
			}
			agent.Ports.DetectMailboxPorts()

			if got := agent.Server.Status().Ports.Mailbox; !slices.Equal(got, tt.want) {
				t.Errorf("the status has the IMAP/POP3 ports %v, want %v", got, tt.want)
			}
		})
	}
}
