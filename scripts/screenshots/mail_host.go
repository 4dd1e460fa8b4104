//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
)

var (
	smtpAddr       = netip.AddrPortFrom(lab.MX4, 25)
	submissionAddr = netip.AddrPortFrom(lab.MX4, 587)
	// featuredClient is the blocked client that the web pages show.
	featuredClient = netip.MustParseAddr("198.18.7.21")
)

// mailHost is a lab host that runs Postfix and the agent.
type mailHost struct {
	dir      string
	topology *lab.Topology
	client   *control.Client
	programs []*exec.Cmd
}

func (h *mailHost) path(name string) string { return filepath.Join(h.dir, name) }

// command returns a command that runs on the mail host and talks to its agent.
func (h *mailHost) command(program string, args ...string) *exec.Cmd {
	cmd := h.topology.MX[0].Command(program, args...)
	cmd.Env = append(os.Environ(), "MXSHIELD_SOCKET="+h.path("control.sock"), "TZ=UTC")
	return cmd
}

// startProgram runs cmd until stopPrograms is called.
func (h *mailHost) startProgram(cmd *exec.Cmd) error {
	if err := cmd.Start(); err != nil {
		return err
	}
	h.programs = append(h.programs, cmd)
	return nil
}

func (h *mailHost) stopPrograms() {
	for _, cmd := range h.programs {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		_ = cmd.Wait()
	}
}

// start starts Postfix and the agent, and waits until the agent follows the log.
func (h *mailHost) start(ctx context.Context, l *lab.Lab) (err error) {
	h.topology, err = l.StandardTopology()
	if err != nil {
		return err
	}

	root, err := lab.PostfixRoot(ctx, lab.CacheDir(), func(s string) { fmt.Println(s) })
	if err != nil {
		return err
	}
	if err := h.topology.Net.StartNXDomainResolver(ctx, lab.Router4); err != nil {
		return err
	}
	opts := lab.Options{Resolver: lab.Router4.String()}
	postfix, err := lab.StartPostfix(ctx, h.topology.MX[0], root, h.path("postfix"), opts)
	if err != nil {
		return err
	}

	if err := h.startAgent(postfix.Bin()); err != nil {
		return err
	}

	h.client = control.NewClient(h.path("control.sock"), 10*time.Second)
	return waitUntil(ctx, func() error {
		var status control.Status
		if err := h.client.Get(ctx, "/v1/status", nil, &status); err != nil {
			return err
		}
		if len(status.Inputs) == 0 || status.Inputs[0].State != "following" {
			return errors.New("the agent is not following the Postfix log")
		}
		return nil
	})
}

// startAgent starts the agent with a private BPF file system. postfixBin is the directory of the Postfix tools.
func (h *mailHost) startAgent(postfixBin string) error {
	config := fmt.Sprintf(`state: %s
socket: %s
pins: %s
dns: {resolvers: [%s]}
big_senders: false
contact: postmaster@example.org
blocked_page: https://mx1.example.org/blocked/
`, h.path("state.db"), h.path("control.sock"), h.path("bpf/mxshield"), lab.Router4)
	if err := os.WriteFile(h.path("mxshield.yaml"), []byte(config), 0o600); err != nil {
		return err
	}

	if err := os.Mkdir(h.path("bpf"), 0o700); err != nil {
		return err
	}
	if err := unix.Mount("bpf", h.path("bpf"), "bpf", 0, "mode=0700"); err != nil {
		return err
	}

	// A private host name keeps that of the build machine out of the images.
	const script = `hostname mx1 && exec bin/mxshield-agent --config "$0"`
	agent := h.command("unshare", "--uts", "sh", "-c", script, h.path("mxshield.yaml"))
	agent.Env = append(agent.Env, "PATH="+postfixBin+":"+os.Getenv("PATH"))
	return h.startProgram(agent)
}

// attack gets clients blocked for several causes and returns when all are blocked. The clients keep sending SYNs until
// ctx ends.
func (h *mailHost) attack(ctx context.Context) error {
	clients := h.topology.Net
	lab.SendLegitimateMail(ctx, clients, lab.Legitimate4, smtpAddr, lab.LegitimateOptions{Messages: 20})

	dictionary := func(a netip.Addr) { lab.RunDictionaryAttack(ctx, clients, a, smtpAddr, lab.DictionaryOptions{}) }
	bruteForce := func(a netip.Addr) {
		lab.RunSASLBruteForce(ctx, clients, a, submissionAddr, lab.SASLOptions{Attempts: 30})
	}
	relayProbe := func(a netip.Addr) { lab.RelayProbe(ctx, clients, a, smtpAddr, lab.RelayOptions{Attempts: 10}) }

	for i, attacker := range []struct {
		client string
		attack func(netip.Addr)
		target netip.AddrPort
	}{
		{featuredClient.String(), dictionary, smtpAddr},
		{"198.18.40.113", bruteForce, submissionAddr},
		{"198.18.92.8", dictionary, smtpAddr},
		{"198.18.130.64", relayProbe, smtpAddr},
		{"198.18.201.17", bruteForce, submissionAddr},
	} {
		client := netip.MustParseAddr(attacker.client)

		// Repeat the attack until the client is blocked, which is when it has a self-service page.
		err := waitUntil(ctx, func() error {
			attacker.attack(client)
			_, err := h.selfServiceURL(ctx, client)
			return err
		})
		if err != nil {
			return err
		}

		// Give each client a different rate of dropped packets for top to show.
		packetsPerSecond := 1200 / (i + 1)
		source := netip.PrefixFrom(client, 32)
		go func() { _, _ = clients.SendSpoofedSYNs(ctx, source, attacker.target, packetsPerSecond) }()
	}
	return nil
}

// selfServiceURL returns the link to the self-service page of a client. It fails if the client is not blocked.
func (h *mailHost) selfServiceURL(ctx context.Context, client netip.Addr) (*url.URL, error) {
	var why control.Why
	if err := h.client.Get(ctx, "/v1/why", url.Values{"prefix": {client.String()}}, &why); err != nil {
		return nil, err
	}
	if why.Page == "" {
		return nil, fmt.Errorf("%s is not blocked", client)
	}
	return url.Parse(why.Page)
}
