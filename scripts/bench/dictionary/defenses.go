//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
)

// These replace fail2ban's stock ten minutes, which would be 0.7 s. It measures both from the timestamps in the mail
// log, which have whole seconds, so it would ignore many failures and end many bans at once.
const (
	stockBanTime = 2 * time.Second
	findTime     = 5 * time.Second
)

// longBanTime has an extra second, or a truncated timestamp could end the first ban just before the attack ends.
const longBanTime = 3*day + time.Second

// jailFormat enables the distribution's Postfix jail, which bans after five failures.
const jailFormat = `[postfix]
enabled = true
banaction = nftables
backend = auto
logpath = /mnt/mail.log
findtime = %.0f
bantime = %.0f
`

// blockPattern matches the line that fail2ban or the agent logs when it blocks the client %s.
const blockPattern = `(\] Ban |"client blocked".*=)%s\b`

// restartTime is when the agents restart. More than a day of the attack follows, so that a daily trial would show.
const restartTime = attackTime / 2

func (s *site) startFail2ban(ctx context.Context, host *lab.Host, postfix *lab.Postfix, banTime time.Duration) error {
	root, err := lab.Root(ctx, lab.CacheDir(), lab.KindFail2ban, nil)
	if err != nil {
		return err
	}

	jail := fmt.Sprintf(jailFormat, findTime.Seconds(), banTime.Seconds())
	workDir := s.path(host, "fail2ban")
	mailLogDir := filepath.Dir(postfix.LogPath())
	fail2ban, err := lab.StartJails(ctx, host, root, workDir, jail, "postfix", "unused", "", mailLogDir, "mnt")
	if err != nil {
		return err
	}
	s.logs[host.Name()+"-defense.log"] = fail2ban.LogPath()
	return nil
}

// addAgent configures the agent of MX host i as a node of the cluster, and replaces the mail log with a history.
func (s *site) addAgent(i int, postfix *lab.Postfix, clusterKey string) error {
	host := s.MX[i]
	agent := &harness.Agent{Path: s.AgentPath, Host: host, Dir: s.path(host, "agent"), ServerBin: postfix.Bin()}
	s.agents = append(s.agents, agent)
	s.logs[host.Name()+"-defense.log"] = agent.LogPath()

	keyPath := filepath.Join(agent.Dir, "cluster.key")
	peer := lab.MXAddr4((i + 1) % mxCount)
	config := fmt.Sprintf("cluster: {name: %s, peers: [%s], key_file: %s}\n", host.Name(), peer, keyPath)
	config += "attach: native\n" // as on a NIC; on a veth, the default is tc
	if err := agent.Configure(postfix.LogPath(), lab.Router4.String(), config); err != nil {
		return err
	}
	if err := os.WriteFile(keyPath, []byte(clusterKey), 0o600); err != nil {
		return err
	}

	oldLog := history(s.Defense, i, time.Now())
	s.historySizes[postfix.LogPath()] = len(oldLog)
	return os.WriteFile(postfix.LogPath(), []byte(oldLog), 0o644)
}

// startAgents starts the agents, if the site has any, and waits until they form a cluster.
func (s *site) startAgents(ctx context.Context) error {
	for i, agent := range s.agents {
		err := agent.Start(ctx, func(status control.Status) error {
			if len(status.Interfaces) == 0 {
				return errors.New("its filter is not attached")
			}
			if status.Cluster == nil || status.Cluster.Alive < i {
				return errors.New("it has no peer")
			}
			return harness.VerifyLogRead(status)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (s *site) stopAgents() error {
	for _, agent := range s.agents {
		if err := agent.Stop(); err != nil {
			return err
		}
	}
	return nil
}

// restartAgents stops all agents before it starts one, so that none can recover its state from a running peer.
func (s *site) restartAgents(ctx context.Context) error {
	if err := s.stopAgents(); err != nil {
		return err
	}
	return s.startAgents(ctx)
}
