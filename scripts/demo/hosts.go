//go:build linux

package main

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/bpf"
)

var hostNames = []string{"mx1", "mx2", "mx3"}

// mailHost is a demo host that runs an MTA and an agent.
type mailHost struct {
	name        string
	dir         string                                         // the host's working directory
	command     func(program string, args ...string) *exec.Cmd // builds a command that runs on this host
	searchPath  string                                         // PATH in which the agent finds the Postfix tools
	clusterAddr string                                         // the agent's cluster address
	config      string                                         // host-specific part of the agent's config

	mtaName             string // name of the MTA
	logPath             string // path of the MTA's log
	sessionsWritten     int    // number of sessions that writeSession has added to the log
	simulatesRejections bool   // whether the demo itself writes DNSBL rejections to the log, because the MTA cannot

	client      *control.Client
	agent       *exec.Cmd
	agentExited chan struct{} // closed when the agent has exited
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
		config := h.config + "attach: " + attach + "\n" + fmt.Sprintf("state: %s\nsocket: %s\npins: %s\ncluster: {name: %s, bind: %q, peers: [%s], key_file: %s}\n",
			h.filePath("state.db"), h.filePath("control.sock"), filepath.Join(filepath.Dir(h.dir), "bpf", h.name),
			h.name, h.clusterAddr, strings.Join(peers, ", "), h.filePath("cluster.key"))
		log, err := os.Create(h.filePath("agent.log"))
		if err := errors.Join(err, os.WriteFile(h.filePath("mxshield.yaml"), []byte(config), 0o600),
			os.WriteFile(h.filePath("cluster.key"), base64.StdEncoding.AppendEncode(nil, key), 0o600)); err != nil {
			return err
		}
		defer log.Close()
		h.agent = h.command(siblingBinary("mxshield-agent"), "--config", h.filePath("mxshield.yaml"))
		h.agent.Env = append(os.Environ(), "PATH="+h.searchPath)
		h.agent.Stdout, h.agent.Stderr = log, log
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
	}
	for _, h := range hosts {
		if err := h.waitReady(ctx); err != nil {
			log, _ := os.ReadFile(h.filePath("agent.log"))
			return fmt.Errorf("%w; agent log:\n%s", err, log)
		}
	}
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
		s, err := h.status(ctx)
		if err == nil && (len(s.Inputs) == 0 || s.Inputs[0].State != "following" || s.Cluster == nil || s.Cluster.Alive != len(hostNames)-1) {
			err = fmt.Errorf("the agent on %s is not following its log or has not joined the cluster", h.name)
		}
		return err
	})
}

// stopAgents sends the signal s to the agents of hosts and waits for them to exit.
func stopAgents(s os.Signal, hosts ...*mailHost) {
	for _, h := range hosts {
		if h.agentExited != nil {
			_ = h.agent.Process.Signal(s)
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

// checkBlocked verifies that this host blocks all of the sources if block is true, or none of them if block is false.
func (h *mailHost) checkBlocked(ctx context.Context, block bool, sources []netip.Addr) error {
	var l control.List
	if err := h.client.Get(ctx, "/v1/list", url.Values{"limit": {"0"}}, &l); err != nil {
		return err
	}
	for _, a := range sources {
		if slices.ContainsFunc(l.Entries, func(e control.Listed) bool { return e.Effective && e.Prefix.Contains(a) }) != block {
			return fmt.Errorf("%s %s %s", h.name, map[bool]string{true: "does not block", false: "still blocks"}[block], a)
		}
	}
	return nil
}

// runCtl runs mxshieldctl and prints the first lines of its output.
func (h *mailHost) runCtl(ctx context.Context, lines int, args ...string) error {
	cmd := exec.CommandContext(ctx, siblingBinary("mxshieldctl"), args...)
	cmd.Env = append(os.Environ(), "MXSHIELD_SOCKET="+h.filePath("control.sock"))
	out, err := cmd.CombinedOutput()
	text := strings.SplitAfter(string(out), "\n")
	fmt.Printf("\n%s$ mxshieldctl %s | head -%d\n%s\n", h.name, strings.Join(args, " "), lines, strings.Join(text[:min(lines, len(text))], ""))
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
