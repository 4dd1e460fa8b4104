package wiring

import (
	"context"
	"time"

	"github.com/mxshield/mxshield/agent/cluster"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/allowlist"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/mtareject"
	"github.com/mxshield/mxshield/agent/enforce/datapath"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/logs/mtaconf"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/bpf"
)

// This file runs a Core. Its caller uses the methods in this order:
//
//  1. Resume restores the saved state.
//  2. Attach makes the kernel enforce the blocks.
//  3. Tasks returns the goroutines to run. Meanwhile, the other methods adapt the components to changes on the host.
//  4. Save writes the last changes.

// A Task is a named goroutine of the agent. Run returns when ctx is done. If it returns an error before that, the agent
// stops.
type Task struct {
	Name string
	Run  func(ctx context.Context) error
}

// NewTask returns a Task for a function that cannot fail.
func NewTask(name string, run func(context.Context)) Task {
	return Task{name, func(ctx context.Context) error {
		run(ctx)
		return nil
	}}
}

// Resume restores the state of the previous agent and builds the allowlist. It must be called once, after
// Ops.LoadFeeds.
func (c *Core) Resume(ctx context.Context) {
	c.Driver.Resume()
	c.Ports.RestoreMailboxPorts()
	c.Containers.RestoreServers(c.State.TakePersistedValue(runningServersKey))
	c.saveRunningServers()
	c.Proxies.ReadSettings(ctx)
	c.DNSAllowlist.Sync(time.Now()) // the suspended peers are known by now
	c.RefreshExemptions(ctx, RereadMyNetworks)
}

const runningServersKey = "running mail servers" // key in the state file

// saveRunningServers lets the next agent query the right mail server before its log has a new line.
func (c *Core) saveRunningServers() { c.State.Put(runningServersKey, c.Containers.MarshalServers()) }

// These arguments of RefreshExemptions select whether Postfix is asked for its mynetworks parameter again.
const (
	KeepMyNetworks   = false
	RereadMyNetworks = true
)

// RefreshExemptions collects and installs the addresses that are never blocked, and the mail server's listeners that
// are not filtered because only proxies connect to them.
func (c *Core) RefreshExemptions(ctx context.Context, rereadMyNetworks bool) {
	c.exemptionsMu.Lock()
	defer c.exemptionsMu.Unlock()

	// A proxy must never be dropped: at any time, either its address is exempt or its listener is not filtered. So the
	// filtering of a listener ends before the exemptions change, and resumes only afterwards.
	unfiltered := c.Proxies.Unfiltered()
	if len(unfiltered) > 0 {
		c.Ports.SetUnfiltered(unfiltered)
	}
	c.AllowlistRules.Refresh(ctx, rereadMyNetworks)

	direct, _ := c.OwnMXs.Answers().Direct(allowlist.ThisHost(c.Config.Cluster), c.Cluster.PeerRules())
	c.Driver.Decide(engine.DirectDomains(direct))
	c.Ports.SetUnfiltered(unfiltered)

	// Tell the engine which clients are proxies.
	for _, rule := range c.Proxies.Rules() {
		c.Driver.Submit(engine.Proxy(rule.Prefix.Addr()))
	}
}

// fillTimeout is how long the start waits for the BPF maps to be filled. It is enough unless the blocklist is large.
const fillTimeout = 100 * time.Millisecond

// Attach fills the BPF maps and attaches the program to the interfaces. A large blocklist is written in the background;
// the caller must call wait before it closes the Shield.
func (c *Core) Attach() (wait func(), err error) {
	filled := make(chan struct{})
	go func() {
		defer close(filled)
		if c.Shield != nil {
			c.Shield.ClockStepped() // updates the offset for expiry times, in case the clock was set since the last run
		}
		c.Attachment.Resync(datapath.KeepOrphans)
	}()

	select {
	case <-filled:
	case <-time.After(fillTimeout):
	}
	return func() { <-filled }, c.Attachment.Attach()
}

// Tasks returns the goroutines of the core components. They are not restarted: a panic ends the process, and systemd
// starts a new one. The watchdog sends on watchdogProbe to check that the log reading loop is alive. respond answers
// the queries of peers, and may be nil.
func (c *Core) Tasks(watchdogProbe <-chan struct{}, respond cluster.QueryHandler) (tasks []Task) {
	// Each log has a reader, which sends its lines to the task "pipeline".
	lines := make(chan stream.Batch, 4)
	for _, input := range c.Inputs.All {
		tasks = append(tasks, Task{input.ID(), func(ctx context.Context) error {
			return input.Run(ctx, c.Checkpoints[input.ID()], lines)
		}})
	}

	// Add the tasks that only some configurations need.
	if c.Shield != nil {
		tasks = append(tasks,
			Task{"ports", c.Ports.Closer().Run},
			NewTask("interfaces", func(ctx context.Context) { bpf.Watch(ctx, c.Log, c.Attachment.Rescan) }),
		)
	}
	if c.Shield != nil && c.FloodControl == nil { // flood control would read the limit itself
		tasks = append(tasks, NewTask("process limit", c.followProcessLimit))
	}
	if c.Shield != nil && c.Probation == nil {
		tasks = append(tasks, NewTask("drop rate", c.DropMeter.Run))
	}
	if c.Containers != nil {
		tasks = append(tasks, NewTask("containers", func(ctx context.Context) {
			c.Containers.Run(ctx, c.Log, c.ContainersChanged.Notify)
		}))
	}

	return append(tasks,
		NewTask("pipeline", func(ctx context.Context) {
			// Learn from the rotated logs before following the current ones.
			c.Panics.Guard("log line", func() { c.Pipeline.Backfill(ctx, watchdogProbe) })
			close(c.backfillDone)
			c.Pipeline.Run(ctx, lines, watchdogProbe)

			for input, checkpoint := range c.Inputs.FileCheckpoints() {
				c.State.BeginLines()
				c.State.EndLines(input, checkpoint)
			}
		}),
		NewTask("log gaps", c.Inputs.WatchGaps),
		NewTask("PTR lookups", func(ctx context.Context) { c.PTRLookups.Run(ctx, c.Driver.Submit) }),
		NewTask("state file", c.State.Run),
		NewTask("state file housekeeping", c.State.RunHousekeeping),
		Task{"DNSBL queries", func(ctx context.Context) error {
			defer c.Resolver.Close()
			return c.DNSLists.Run(ctx, c.Driver.Submit)
		}},
		NewTask("mail server's DNSBLs", func(ctx context.Context) {
			c.MTARejects.Run(ctx, func(r mtareject.Rejection) { c.Driver.Submit(engine.RejectedClient(r)) })
		}),
		NewTask("DNSBL rechecks", c.Pipeline.RunRechecks),
		Task{"cluster membership", func(ctx context.Context) error { return c.Cluster.RunMembership(ctx, respond) }},
		NewTask("replication", c.Cluster.RunReplication),
		NewTask("cluster scores", c.Cluster.RunDeferredVerdicts),
		NewTask("cluster accounts", c.Cluster.RunAccountQueries),
		NewTask("cluster key", c.loginHasher.Run),
		NewTask("DNS-based allowlist", c.DNSAllowlist.Run),
		NewTask("new allowlisted domains", c.followNewDomains),
		NewTask("own MX hosts", c.OwnMXs.Run),
		NewTask("NAT64 prefixes", c.NAT64.Run),
		NewTask("proxies", c.Proxies.Run),
		NewTask("pre-accept DNSBL lookups", c.Preaccept.Run),
		NewTask("flood protection", c.FloodControl.Run),
		NewTask("probation", c.Probation.Run),
	)
}

// newDomainLookupTimeout is how long the blocked clients are looked up at full speed for a new domain: entry.
const newDomainLookupTimeout = 5 * time.Second

// followNewDomains looks up the blocked clients whenever a domain: entry takes effect, as one from a peer, an import or
// a reloaded config does.
func (c *Core) followNewDomains(ctx context.Context) {
	task.Consume(ctx, c.DNSAllowlist.DomainAdded, func(struct{}) {
		ctx, cancel := context.WithTimeout(ctx, newDomainLookupTimeout)
		defer cancel()
		c.PTRLookups.LookUpBlocked(ctx, time.Now())
	})
}

// followProcessLimit keeps the Closer, which ends the sessions of blocked clients, informed of the mail server's
// process limit. Flood control does that if it is enabled.
func (c *Core) followProcessLimit(ctx context.Context) {
	for {
		processes, err := mtaconf.QueryProcessLimit(ctx, c.Config.Ports.MX, c.Containers.MTA())
		if err == nil {
			c.Ports.Closer().SetProcessLimit(processes.Limit)
		}

		select {
		case <-ctx.Done():
			return
		case <-c.mtaChanged:
		}
	}
}

// RereadMTASettings reads the mail server's trusted hosts and proxies again, and has flood control reread its limits.
func (c *Core) RereadMTASettings(ctx context.Context) {
	c.saveRunningServers()
	c.mtaChanged.Notify()
	c.Proxies.ReadSettings(ctx)
	c.RefreshExemptions(ctx, RereadMyNetworks)
}

// AdoptContainers applies the settings of a mail server whose container has started or changed, or that has replaced
// another one on the host. The cfg argument is the config in use.
func (c *Core) AdoptContainers(ctx context.Context, cfg *config.Config) {
	c.RereadMTASettings(ctx)
	c.OwnMXs.ScheduleRefresh()
	c.MTARejects.ScheduleSettingsReload()
	c.Pipeline.SetTraps(cfg.Traps, cfg.OwnDomains)
	c.Ports.CheckListeners()
	c.Ports.DetectMailboxPorts()
	c.Ports.CloseBlockedSessions()
}

// statusSections returns the functions with which the core components fill in their parts of the status.
func (c *Core) statusSections() []func(*control.Status, map[string]string) {
	return []func(*control.Status, map[string]string){
		c.State.Status,
		c.Ports.Status,
		c.Containers.Status,
		func(s *control.Status, warnings map[string]string) {
			c.Containers.AddGatewayWarning(warnings, s.Now, c.Engine.IsAllowlisted)
		},
		c.Inputs.AddStatus,
		c.Cluster.Status,
		c.AllowlistRules.Status,
		c.DNSAllowlist.Status,
		c.OwnMXs.Status,
		c.NAT64.Status,
		c.Proxies.Status,
		c.DNSLists.Status,
		c.Pipeline.MTARejectStatus,
		c.Preaccept.Status,
		c.FloodControl.Status,
		c.DropMeter.Status,
		c.Pipeline.Status,
		c.Driver.Status,
		c.History.Status,
	}
}

// Save writes the last changes to the state file. Call it after the tasks have stopped.
func (c *Core) Save() error {
	c.DNSAllowlist.Stop()
	c.History.Senders.ForceSave()
	c.Logins.ForceSave()
	c.Engine.ForceSave()
	return c.State.Commit()
}
