package daemon

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/signal"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/mdlayher/sdnotify"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/wiring"
	"github.com/mxshield/mxshield/agent/enforce/containers"
	"github.com/mxshield/mxshield/agent/enforce/datapath"
	"github.com/mxshield/mxshield/agent/enforce/preaccept"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/lib/fdstore"
	"github.com/mxshield/mxshield/agent/lib/gctune"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/lib/signals"
	"github.com/mxshield/mxshield/gossip"
)

// Serve runs an agent with cfg until ctx is done. The agent has no config file, so it cannot reload. It shares
// its process with the caller, so it does not restart itself if it hangs.
func Serve(ctx context.Context, cfg *config.Config, log *slog.Logger) error {
	return serve(ctx, cfg, nil, log, func() {}, nil)
}

// serve runs the agent until ctx is done. file is nil if the agent cannot reload. onReady is called after each start.
// onHang is passed to newWatchdog.
//
// Some changes to the config can only be applied by constructing all components again. The running instance then stops,
// and serve starts another one with the new config. If that fails to start, serve reverts to the previous config.
func serve(ctx context.Context, cfg *config.Config, file *configFile, log *slog.Logger, onReady, onHang func()) error {
	defer signals.DelayExit()() // saving the state can take longer than a second

	hup := make(chan os.Signal, 1)
	signal.Notify(hup, syscall.SIGHUP) // register for SIGHUP first, because it terminates the process by default
	defer signal.Stop(hup)

	// Take over the sockets passed by systemd before starting any child process, which would otherwise inherit them.
	sockets := fdstore.Receive(log, listenAddrs(cfg)...)
	var previous *config.Config // the config to revert to; nil unless cfg comes from a reload
	for {
		inst := instance{log: log, configFile: file, sighup: hup, sockets: sockets, onReady: onReady, onHang: onHang}
		err := inst.run(ctx, cfg)
		switch {
		case ctx.Err() != nil:
			return err
		case err == nil && inst.nextConfig != nil: // a reload needs a restart
			previous = inst.lastConfig
			cfg = inst.nextConfig
		case err != nil && !inst.started && previous != nil: // the restart has failed
			file.rollBackReload(err)
			cfg = previous
			previous = nil
		default:
			return err
		}
	}
}

// listenAddrs returns the addresses on which the agent listens. systemd keeps these sockets open across restarts.
func listenAddrs(cfg *config.Config) (list []net.Addr) {
	addUDPAndTCP := func(addr netip.AddrPort) {
		list = append(list, net.UDPAddrFromAddrPort(addr), net.TCPAddrFromAddrPort(addr))
	}

	if publish := cfg.DNS.Publish; publish != nil {
		addUDPAndTCP(publish.Listen)
	}
	if cluster := cfg.Cluster; cluster != nil {
		addr, _ := gossip.ParseBind(cmp.Or(cluster.Bind, "0.0.0.0")) // cannot fail: the config is validated
		addUDPAndTCP(addr)
	}

	for _, input := range cfg.Logs.Inputs {
		if addr, err := netip.ParseAddrPort(input.Syslog); err == nil { // other syslog addresses are Unix socket paths
			list = append(list, net.UDPAddrFromAddrPort(addr))
		}
	}
	if cfg.Metrics.IsValid() {
		list = append(list, net.TCPAddrFromAddrPort(cfg.Metrics))
	}
	return list
}

// An instance is one run of the agent within the process, from startup until it stops or restarts.
type instance struct {
	log        *slog.Logger
	configFile *configFile // nil if the agent cannot reload
	sighup     <-chan os.Signal
	sockets    *fdstore.Sockets // listening sockets that outlive the instance
	onReady    func()
	onHang     func() // nil if the agent must not restart itself

	// The run method sets these fields, from which serve decides what to do next.
	started    bool           // startup succeeded
	lastConfig *config.Config // config with all reloads that this instance has applied
	nextConfig *config.Config // config for the restart; nil if the agent is stopping
}

// run constructs the components, restores the state that the previous agent saved, and starts the tasks. It returns
// when ctx is done or a reload requires a restart.
func (inst *instance) run(ctx context.Context, cfg *config.Config) error {
	// The control socket is opened first, because a second agent fails to open it and thus exits before changing
	// anything.
	controlSocket, err := control.Listen(cfg.Socket)
	if err != nil {
		return err
	}
	defer controlSocket.Close()

	opts := inst.newOptions(cfg)
	opts.OffMarker, err = control.ReadMarker(filepath.Dir(cfg.StatePath))
	if err != nil {
		return err
	}

	if inst.configFile != nil && inst.configFile.flags.Dir != "" && !cfg.DryRun {
		if err := prepareSeparateFilter(cfg.Pins); err != nil {
			return err
		}
	}

	opts.Containers = containers.Start(ctx, containers.Options{
		Ports:         cfg.Ports,
		Interfaces:    cfg.Interfaces,
		OwnDomains:    cfg.OwnDomains,
		DiscoversLogs: cfg.Logs.AreDiscovered(),
	})
	defer opts.Containers.Close()

	// Load the eBPF filter. It is attached to the interfaces below.
	filter := filterOptions(cfg)
	filter.Log = opts.Log
	filter.HoldBudget = preaccept.HoldBudget(cfg.DNS.Lists)
	if !cfg.Ports.MailboxOff {
		filter.DetectMailboxPorts = func() []uint16 {
			return datapath.PlanPorts(cfg.Ports, opts.Containers.Sessions()).Mailbox
		}
	}
	opts.Shield, err = datapath.OpenShield(filter, cfg.DryRun, opts.Warnings)
	if err != nil {
		return err
	}
	if opts.Shield != nil { // a dry run has no filter
		defer opts.Shield.Close()
	}

	// Construct the components.
	opts.Resolver, err = resolve.New(resolve.Options{
		Servers: cfg.DNS.Resolvers,
		OnPanic: func(v any, stack []byte) { opts.Panics.Record("DNS answer", v, stack) },
	})
	if err != nil {
		return err
	}
	opts.Querier = opts.Resolver

	base, err := wiring.NewBase(opts)
	if err != nil {
		return err
	}
	defer base.State.Close()
	core, ops, err := wiring.NewWithOps(ctx, base)
	if err != nil {
		return err
	}

	// Restore the saved state, and only then attach the filter.
	ops.LoadFeeds()
	core.Resume(ctx)
	ops.Resume()
	waitForMaps, err := core.Attach()
	defer waitForMaps() // the maps are filled in the background, even if attaching has failed
	if err != nil {
		return err
	}

	// A dry run saves no IMAP/POP3 ports, and the first periodic detection is seconds away.
	core.Ports.DetectMailboxPorts()

	return inst.runTasks(ctx, core, ops, controlSocket)
}

// newOptions returns those dependencies of the components that need not be opened or closed.
func (inst *instance) newOptions(cfg *config.Config) wiring.Options {
	node, _ := os.Hostname()
	if cfg.Cluster != nil {
		node = cfg.Cluster.Name
	}

	// Warnings also logs each block. Scripts match that message, so a dry run only adds an attribute.
	warningsLog := inst.log
	if cfg.DryRun {
		warningsLog = warningsLog.With("dry_run", true)
	}

	return wiring.Options{
		Config:   cfg,
		Node:     cmp.Or(node, "localhost"),
		Log:      inst.log,
		Warnings: health.NewWarnings(warningsLog),
		Panics:   health.NewPanics(inst.log),
		Sockets:  inst.sockets,
	}
}

// runTasks runs the goroutines of the constructed agent until it must stop or restart, and then saves its state.
func (inst *instance) runTasks(
	ctx context.Context, core *wiring.Core, ops *wiring.Ops, controlSocket net.Listener,
) (err error) {
	cfg := core.Config
	log := inst.log
	watchdog := newWatchdog(os.Getenv, func() { sdNotify(log, "WATCHDOG=1") }, inst.onHang)
	maint := &maintenance{
		gc:              gctune.Tuner{Garbage: 32 << 20, MinPercent: 20, MaxPercent: 100},
		core:            core,
		ops:             ops,
		cfg:             cfg,
		configFile:      inst.configFile,
		shield:          core.Shield,
		log:             log,
		warnings:        core.Warnings,
		watchdogProbe:   watchdog.maintenanceProbe,
		restartRequests: make(chan *config.Config, 1),
	}

	// A panic in a core task ends the process. One in an operator feature, such as metrics, restarts only that task.
	tasks := core.Tasks(watchdog.pipelineProbe, ops.RespondToPeer)
	for _, t := range ops.Tasks(controlSocket) {
		supervised := func(ctx context.Context) error { return health.Supervise(ctx, core.Warnings, t.Name, t.Run) }
		tasks = append(tasks, wiring.Task{Run: supervised})
	}

	if inst.configFile != nil {
		inst.configFile.onStarted(core.Warnings, log)
	}

	// Start the tasks.
	tasksCtx, stopTasks := context.WithCancel(ctx)
	var wg sync.WaitGroup
	failed := make(chan error, len(tasks))
	for _, t := range tasks {
		wg.Go(func() {
			if err := t.Run(tasksCtx); err != nil && tasksCtx.Err() == nil {
				failed <- err
			}
		})
	}
	wg.Go(func() { maint.run(tasksCtx, inst.sighup) })
	wg.Go(func() { watchdog.run(tasksCtx) })

	// Tell systemd that the agent is ready. A command that follows `systemctl start` must find the running peers.
	core.Cluster.AwaitFirstJoin(ctx)
	sdNotify(log, sdnotify.Ready)
	core.Table.AwaitCounts()
	blocks := core.Table.Count(time.Now()).Blocks
	log.Info("agent started", "node", core.Node, "version", control.Version(), "blocks", blocks, "dry_run", cfg.DryRun)
	inst.started = true
	inst.onReady()

	// Wait for a reason to stop.
	select {
	case <-ctx.Done():
	case inst.nextConfig = <-maint.restartRequests:
	case err = <-failed:
	}

	if inst.nextConfig == nil { // systemd must not see a restart within the process as a stop
		sdNotify(log, sdnotify.Stopping)
	}
	stopTasks()
	wg.Wait()
	inst.lastConfig = maint.cfg
	select {
	case inst.nextConfig = <-maint.restartRequests: // a second reload arrived during shutdown
	default:
	}

	ops.Flush()
	err = errors.Join(err, core.Save())
	passReason := control.PassReason(core.Attachment.OffMarker() != nil, cfg.DryRun)
	log.Info("agent stopped; "+cmp.Or(passReason, "blocks stay in force"), "pins", cfg.Pins)
	return err
}
