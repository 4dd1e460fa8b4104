//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"time"

	"github.com/gaissmai/bart"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
)

// floodModeTimeout is how long after the attack the agent is watched for the end of flood mode.
const floodModeTimeout = 45 * time.Second

// An agent is the mxshield-agent that defends the mail server in one cell of the benchmark. When a flood saturates the
// server, the agent enters flood mode, in which it gives priority to known senders. It learns those from the mail log.
type agent struct {
	*harness.Agent
	cell cell
}

// startAgent returns once the agent filters packets and has loaded the known senders.
func startAgent(ctx context.Context, h *lab.Host, dir string, c cell, server *mailServer) (*agent, error) {
	a := &agent{cell: c, Agent: &harness.Agent{Path: c.Defense.AgentPath, Host: h, Dir: dir}}
	if c.Server != serverContainer { // the host of a container has no postconf
		a.ServerBin = server.Bin()
	}
	config := "attach: native\n" // as on a NIC; on a veth, the default is tc
	if c.Defense.FloodOff {
		config += "limits: {flood: off}\n"
	}
	if c.Flood.Trials != "" {
		config += "traps: [" + spamtrap + "]\n"
	}
	if err := a.Configure(server.LogPath(), agentResolverAddr, config); err != nil {
		return nil, err
	}

	// The agent updates the filter's known senders when it starts, and then only once a minute. So the first run reads
	// the log, and the second starts with the known senders.
	if err := a.Start(ctx, harness.VerifyLogRead); err != nil {
		return nil, err
	}
	if err := a.Stop(); err != nil {
		return nil, err
	}
	return a, a.Start(ctx, a.verifyProtecting)
}

// verifyProtecting returns an error that says what is missing, unless the status shows that the agent is ready.
func (a *agent) verifyProtecting(s control.Status) error {
	floodStatus := a.floodStatus(s)
	switch {
	case len(s.Interfaces) == 0:
		return errors.New("its filter is not attached")
	case a.cell.Defense.FloodOff:
		return nil
	case floodStatus.Known < knownSenders:
		return fmt.Errorf("its flood protection has %d of %d known senders", floodStatus.Known, knownSenders)
	case a.cell.Server == serverContainer && len(s.Containers) == 0:
		return errors.New("it has not found the container")
	}
	return nil
}

// floodStatus returns the status of flood protection on the flooded port. It is zero if the protection is disabled.
func (a *agent) floodStatus(s control.Status) control.Flood {
	status := s.Flood
	if a.cell.Flood.isSubmission() {
		status = s.FloodSubmission
	}
	if status == nil {
		return control.Flood{}
	}
	return *status
}

// blockedPrefixes returns the blocks that are in effect.
func (a *agent) blockedPrefixes(ctx context.Context) (*bart.Lite, error) {
	blocked := new(bart.Lite)
	query := url.Values{"kind": {"block"}, "limit": {"0"}} // 0 means no limit
	for {
		var page control.List
		if err := a.Client.Get(ctx, "/v1/list", query, &page); err != nil {
			return nil, fmt.Errorf("list the agent's blocks: %w", err)
		}

		for _, entry := range page.Entries {
			blocked.Insert(entry.Prefix)
		}
		if page.Next == "" {
			return blocked, nil
		}
		query.Set("after", page.Next)
	}
}

// A period is a time in flood mode, measured from the start of the attack. End is 0 if no end was observed.
type period struct{ Start, End time.Duration }

// watchFloodMode polls the agent every second. It returns when the attack is over and flood mode has ended, or at the
// latest floodModeTimeout after the attack.
func (a *agent) watchFloodMode(ctx context.Context, start time.Time) ([]period, error) {
	var periods []period
	wasActive := false
	for {
		harness.Sleep(ctx, time.Second)
		status, err := a.Status(ctx)
		if err != nil {
			return nil, fmt.Errorf("get the agent's status: %w", err)
		}

		elapsed := time.Since(start)
		since := a.floodStatus(status).Since
		isActive := !since.IsZero()
		switch {
		case isActive && !wasActive:
			periods = append(periods, period{Start: max(0, since.Sub(start))})
		case wasActive && !isActive:
			periods[len(periods)-1].End = elapsed
		}
		wasActive = isActive

		afterAttack := elapsed - a.cell.Duration
		isOver := afterAttack > 0 && !isActive
		if isOver || afterAttack > floodModeTimeout {
			return periods, nil
		}
	}
}
