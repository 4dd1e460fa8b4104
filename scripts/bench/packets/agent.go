//go:build linux

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/cilium/ebpf"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/internal/harness"
)

const agentPath = "bin/mxshield-agent"

// An agentSetup describes an agent that has the blocked addresses as a feed, and what happens at its mail server.
type agentSetup struct {
	path       string
	isAtTC     bool
	isAttacked bool // it is closing the sessions of bots
	hasTrial   bool // a client has a connection open in its daily trial
}

func (setup agentSetup) install(s *site, ctx context.Context) error {
	feed := filepath.Join(s.dir, "feed.txt")
	if err := os.WriteFile(feed, []byte(s.formatSources("%s\n")), 0o644); err != nil {
		return err
	}
	config := fmt.Sprintf("feeds: [{name: flood, file: %q}]\ntraps: [%s]\n", feed, spamtrap)
	config += "big_senders: false\n" // a few sources are in their networks
	if !setup.isAtTC {               // tc is the default on a veth
		config += "attach: native\n"
	}
	agent := &harness.Agent{Host: s.mx, Dir: filepath.Join(s.dir, "agent"), ServerBin: s.postfix.Bin()}
	if err := agent.Configure(s.postfix.LogPath(), resolverAddr, config); err != nil {
		return err
	}

	if setup.hasTrial {
		if err := s.makeDailyTrialDue(ctx, agent); err != nil {
			return fmt.Errorf("prepare the daily trial: %w", err)
		}
	}
	agent.Path = setup.path
	if err := agent.Start(ctx, s.verifyAgentReady); err != nil {
		return err
	}

	if setup.hasTrial {
		if err := s.openDailyTrial(ctx, agent); err != nil {
			return fmt.Errorf("open the daily trial: %w", err)
		}
	}
	if setup.isAttacked {
		s.startAttack(ctx)
	}
	return nil
}

func (s *site) verifyAgentReady(status control.Status) error {
	for _, table := range status.Kernel {
		if table.Entries >= s.sources && len(status.Interfaces) > 0 {
			return harness.VerifyLogRead(status)
		}
	}
	return fmt.Errorf("it has the tables %+v, want an attached filter with %d addresses", status.Kernel, s.sources)
}

// verifyDraining returns an error unless the agent is closing a session, according to the flags of its XDP program.
func (s *site) verifyDraining() error {
	const flagsOffset = 112  // of trial_flags in bpf/c/admission.h
	const drainingActive = 2 // see bpf/c/trials.h

	program, err := s.xdpFilter()
	if err != nil || program == nil {
		return cmp.Or(err, errors.New("the agent has no XDP program"))
	}
	defer program.Close()

	admission, err := readVariable(program, ".data.admission")
	if err == nil && admission[flagsOffset]&drainingActive == 0 {
		return errors.New("the agent is not closing any session")
	}
	return err
}

// readVariable returns the contents of a program's data section.
func readVariable(program *ebpf.Program, section string) ([]byte, error) {
	info, err := program.Info()
	if err != nil {
		return nil, err
	}

	ids, _ := info.MapIDs()
	for _, id := range ids {
		m, err := ebpf.NewMapFromID(id)
		if err != nil {
			return nil, err
		}
		defer m.Close()
		if info, err := m.Info(); err == nil && info.Name == section {
			return m.LookupBytes(uint32(0))
		}
	}
	return nil, fmt.Errorf("the filter has no map %s", section)
}
