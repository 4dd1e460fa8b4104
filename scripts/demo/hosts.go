//go:build linux

package main

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"net/netip"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/bpf"
)

var hostNames = []string{"mx1", "mx2", "mx3"}

// A mailHost is one of the demo's three hosts. It runs an mxshield agent, which follows the host's mail log and shares
// its blocks with the other two. The log comes from a real MTA in a network namespace or, without root, from the demo.
type mailHost struct {
	name        string
	dir         string                                         // the host's working directory
	command     func(program string, args ...string) *exec.Cmd // builds a command that runs on this host
	searchPath  string                                         // PATH in which the agent finds the Postfix tools
	clusterAddr string                                         // the agent's cluster address
	config      string                                         // host-specific part of the agent's config

	mtaName             string       // name of the MTA
	logPath             string       // path of the MTA's log
	sessionsWritten     atomic.Int64 // number of sessions that the demo has added to the log
	simulatesRejections bool         // whether the demo itself logs DNSBL rejections, because the MTA cannot

	client      *control.Client // for the agent's control socket
	agent       *exec.Cmd
	agentExited chan struct{} // nil until the agent is started; closed when it has exited
}

func newMailHost(dir, name string) (*mailHost, error) {
	h := &mailHost{name: name, dir: filepath.Join(dir, name), command: exec.Command}
	h.client = control.NewClient(h.filePath("control.sock"), 10*time.Second)
	return h, os.Mkdir(h.dir, 0o755)
}

func (h *mailHost) filePath(name string) string { return filepath.Join(h.dir, name) }

// siblingBinary returns the path of an mxshield binary in the directory of the demo executable.
func siblingBinary(name string) string {
	self, _ := os.Executable()
	return filepath.Join(filepath.Dir(self), name)
}

// startAgents starts an agent with the given attach mode on each host. It returns when all agents are tailing their
// logs and have joined the cluster.
func startAgents(ctx context.Context, hosts []*mailHost, attach string) error {
	var peers []string
	for _, h := range hosts {
		peers = append(peers, strconv.Quote(h.clusterAddr))
	}
	key := make([]byte, 32)
	_, _ = rand.Read(key)

	for _, h := range hosts {
		if err := h.writeConfig(attach, peers, key); err != nil {
			return err
		}
		if err := h.startAgent(); err != nil {
			return err
		}
	}

	for _, h := range hosts {
		if err := h.waitReady(ctx); err != nil {
			log, _ := os.ReadFile(h.filePath("agent.log"))
			return fmt.Errorf("%w; agent log:\n%s", err, log)
		}
	}
	return nil
}

// writeConfig writes the agent's config file and cluster key. The peers must be quoted.
func (h *mailHost) writeConfig(attach string, peers []string, key []byte) error {
	keyFile := h.filePath("cluster.key")
	if err := os.WriteFile(keyFile, base64.StdEncoding.AppendEncode(nil, key), 0o600); err != nil {
		return err
	}

	// The demo's DNS server has no SPF records of large providers, about which the agent would warn.
	config := h.config + fmt.Sprintf(`big_senders: false
attach: %s
state: %s
socket: %s
pins: %s
cluster: {name: %s, bind: %q, peers: [%s], key_file: %s, share_blocks: true}
`, attach, h.filePath("state.db"), h.filePath("control.sock"), h.pinDir(),
		h.name, h.clusterAddr, strings.Join(peers, ", "), keyFile)
	return os.WriteFile(h.filePath("mxshield.yaml"), []byte(config), 0o600)
}

// startAgent starts the agent with the config that writeConfig has written. Its output goes to agent.log.
func (h *mailHost) startAgent() error {
	log, err := os.Create(h.filePath("agent.log"))
	if err != nil {
		return err
	}
	defer log.Close()

	h.agent = h.command(siblingBinary("mxshield-agent"), "--config", h.filePath("mxshield.yaml"))
	h.agent.Env = append(os.Environ(), "PATH="+h.searchPath)
	h.agent.Stdout = log
	h.agent.Stderr = log
	// Setsid prevents the agents from receiving Ctrl-C, and Pdeathsig kills them when the demo exits.
	h.agent.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	if err := h.agent.Start(); err != nil {
		return err
	}

	h.agentExited = make(chan struct{})
	go func() {
		_ = h.agent.Wait()
		close(h.agentExited)
	}()
	return nil
}

// waitReady waits until the agent is tailing its log and sees all its peers, or until it exits.
func (h *mailHost) waitReady(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		select {
		case <-h.agentExited:
			cancel()
		case <-ctx.Done():
		}
	}()

	return waitUntil(ctx, func() error {
		status, err := h.status(ctx)
		if err != nil {
			return err
		}
		following := len(status.Inputs) > 0 && status.Inputs[0].State == "following"
		joined := status.Cluster != nil && status.Cluster.Alive == len(hostNames)-1
		if !following || !joined {
			return fmt.Errorf("the agent on %s is not following its log or has not joined the cluster", h.name)
		}
		return nil
	})
}

// stopAgents sends a signal to the agents of hosts and waits for them to exit. It kills any that takes ten seconds.
func stopAgents(sig os.Signal, hosts ...*mailHost) {
	for _, h := range hosts {
		if h.agentExited != nil {
			_ = h.agent.Process.Signal(sig)
		}
	}

	for _, h := range hosts {
		if h.agentExited != nil {
			killTimer := time.AfterFunc(10*time.Second, func() { _ = h.agent.Process.Kill() })
			<-h.agentExited
			killTimer.Stop()
		}
	}
}

func (h *mailHost) status(ctx context.Context) (*control.Status, error) {
	var s control.Status
	return &s, h.client.Get(ctx, "/v1/status", nil, &s)
}

// droppedPackets returns the number of packets that the filter has dropped because their address is blocked.
func (h *mailHost) droppedPackets(ctx context.Context) (uint64, error) {
	s, err := h.status(ctx)
	return s.Packets[bpf.DropExact.String()], err
}

func (h *mailHost) pinDir() string { return filepath.Join(filepath.Dir(h.dir), "bpf", h.name) }

// checkBlocked verifies that this host blocks all of the sources or, if shouldBlock is false, none of them.
func (h *mailHost) checkBlocked(ctx context.Context, shouldBlock bool, sources []netip.Addr) error {
	var list control.List
	if err := h.client.Get(ctx, "/v1/list", url.Values{"limit": {"0"}}, &list); err != nil { // 0 is no limit
		return err
	}

	for _, a := range sources {
		blocked := slices.ContainsFunc(list.Entries, func(e control.Listed) bool {
			return e.Effective && e.Prefix.Contains(a)
		})
		switch {
		case shouldBlock && !blocked:
			return fmt.Errorf("%s does not block %s", h.name, a)
		case !shouldBlock && blocked:
			return fmt.Errorf("%s still blocks %s", h.name, a)
		}
	}
	return nil
}

// runCtl runs mxshieldctl and prints the first lines of its output.
func (h *mailHost) runCtl(ctx context.Context, lines int, args ...string) error {
	cmd := exec.CommandContext(ctx, siblingBinary("mxshieldctl"), args...)
	cmd.Env = append(os.Environ(), "MXSHIELD_SOCKET="+h.filePath("control.sock"))
	out, err := cmd.CombinedOutput()

	all := strings.SplitAfter(string(out), "\n")
	head := strings.Join(all[:min(lines, len(all))], "")
	fmt.Printf("\n%s$ mxshieldctl %s | head -%d\n%s\n", h.name, strings.Join(args, " "), lines, head)
	return err
}

// waitUntil polls check until it returns nil. If ctx ends first, waitUntil returns the most recent error of check.
func waitUntil(ctx context.Context, check func() error) error {
	var lastErr error
	for {
		err := check()
		if err == nil {
			return nil
		}
		if lastErr == nil || ctx.Err() == nil { // ignore errors caused by the cancellation
			lastErr = err
		}

		select {
		case <-ctx.Done():
			return lastErr
		case <-time.After(50 * time.Millisecond):
		}
	}
}
