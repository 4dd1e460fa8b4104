//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
)

// A cluster is the three mail hosts on which the demo and the playground run.
type cluster struct {
	createdAt  time.Time
	dir        string // temporary directory, which is removed with the cluster
	hosts      []*mailHost
	clientHost *lab.Host // network namespace of all clients; nil in log-only mode
	labErr     error     // reason for log-only mode, or nil
}

func (c *cluster) isLogOnly() bool { return c.clientHost == nil }

// withCluster starts a cluster, calls use, and cleans up. target is the make target, for messages.
func withCluster(ctx context.Context, target string, use func(context.Context, *cluster) error) (err error) {
	c := &cluster{createdAt: time.Now()}
	l, topology, labErr := newLab()
	if labErr == nil {
		defer func() { err = errors.Join(err, l.Close()) }()
		c.dir = l.Dir()
		c.clientHost = topology.Net
		c.hosts, err = startServers(ctx, l, topology)
	} else {
		c.labErr = labErr
		c.dir, err = os.MkdirTemp("", "mxshield-demo-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(c.dir)
		c.hosts, err = newLogOnlyHosts(c.dir)
	}
	if err != nil {
		return err
	}

	defer stopAgents(syscall.SIGTERM, c.hosts...)
	if err := c.startAgents(ctx); err != nil {
		return err
	}
	if err := c.printIntro(ctx, target); err != nil {
		return err
	}
	return use(ctx, c)
}

// startAgents starts the agents with native XDP, which they would choose on a NIC but avoid on a veth. If the kernel
// does not allow that, the agents choose the attach mode.
func (c *cluster) startAgents(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, demoTimeout)
	defer cancel()

	if !c.isLogOnly() {
		if err := startAgents(ctx, c.hosts, "native"); err == nil {
			return nil
		}
	}

	// Stop any agents that the first attempt has left running.
	stopAgents(syscall.SIGTERM, c.hosts...)
	return startAgents(ctx, c.hosts, "auto")
}

// printIntro says in which mode the cluster runs.
func (c *cluster) printIntro(ctx context.Context, target string) error {
	const dryRunIntro = "Three mxshield agents (mx1, mx2, mx3) are running as a cluster, " +
		"in dry-run mode on synthetic logs"

	switch {
	case !c.isLogOnly():
		status, err := c.hosts[mx1].status(ctx)
		if err != nil || len(status.Interfaces) == 0 {
			return errors.Join(errors.New("the eBPF filter is not attached to any interface"), err)
		}
		mode := strings.Replace(status.Interfaces[0].Mode, "native", "native XDP", 1)
		fmt.Println("Three mail servers (mx1, mx2, mx3) are running as a cluster in private network namespaces.")
		fmt.Printf("Each runs %s and mxshield, with the eBPF filter attached via %s.\n", c.hosts[mx1].mtaName, mode)
	case os.Getuid() != 0:
		fmt.Println(dryRunIntro + ".")
		fmt.Println("For real mail servers and packet drops, use: sudo make " + target)
	default:
		fmt.Println(dryRunIntro + ",")
		fmt.Printf("because the eBPF filter cannot be used here (%v).\n", c.labErr)
		fmt.Println("To see real packet drops, run it as root outside a container, or in a privileged container.")
	}
	return nil
}

// These are the states for which waitForBlockState waits.
const (
	wantBlocked   = true
	wantUnblocked = false
)

// waitForBlockState waits until all hosts block the sources or, if blocked is false, until none does.
func (c *cluster) waitForBlockState(ctx context.Context, blocked bool, sources ...netip.Addr) error {
	return waitUntil(ctx, func() error {
		for _, h := range c.hosts {
			if err := h.checkBlocked(ctx, blocked, sources); err != nil {
				return err
			}
		}
		return nil
	})
}
