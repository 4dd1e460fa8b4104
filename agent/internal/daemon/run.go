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

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/daemon/wiring"
	"github.com/mxshield/mxshield/agent/internal/enforce/containers"
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/agent/internal/enforce/preaccept"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/fdstore"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/signals"
	"github.com/mxshield/mxshield/gossip"
)

// Serve runs an agent with cfg until ctx is done. The agent has no config file, so it cannot reload.
func Serve(ctx context.Context, cfg *config.Config, log *slog.Logger) error {
	return serve(ctx, cfg, nil, log)
}

// serve runs the agent until ctx is done. If a reloaded config requires it, serve restarts the agent with that config,
// and reverts to the previous one if the restart fails.
func serve(ctx context.Context, cfg *config.Config, conf *configFile, log *slog.Logger) error {
	defer signals.DelayExit()() // saving the state can take longer than a second

	hup := make(chan os.Signal, 1)
	signal.Notify(hup, syscall.SIGHUP) // register for SIGHUP first, because it terminates the process by default
	defer signal.Stop(hup)

	// Take over the sockets passed by systemd before starting any child process, which would otherwise inherit them.
	sockets := fdstore.Receive(log, listenAddrs(cfg)...)
	var previous *config.Config
	for {
		inst := instance{sighup: hup, sockets: sockets}
		err := inst.run(ctx, cfg, conf, log)
		switch {
		case ctx.Err() != nil:
			return err
		case err == nil && inst.nextConfig != nil:
			previous = cfg
			cfg = inst.nextConfig
		case err != nil && !inst.started && previous != nil:
			conf.rollBackReload(err)
			cfg = previous
			previous = nil
		default:
			return err
		}
	}
}

// listenAddrs returns the addresses on which the agent listens. systemd keeps these sockets open across restarts.
func listenAddrs(cfg *config.Config) (list []net.Addr) {
	both := func(addr netip.AddrPort) {
		list = append(list, net.UDPAddrFromAddrPort(addr), net.TCPAddrFromAddrPort(addr))
	}

	if publish := cfg.DNS.Publish; publish != nil {
		both(publish.Listen)
	}
	if cluster := cfg.Cluster; cluster != nil {
		addr, _ := gossip.ParseBind(cmp.Or(cluster.Bind, "0.0.0.0")) // cannot fail: the config is validated
		both(addr)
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
	sighup     <-chan os.Signal
	sockets    *fdstore.Sockets
	started    bool           // startup succeeded
	nextConfig *config.Config // config for the restart; nil if the agent is stopping
}

// acquireExclusiveResources opens the resources that only one agent can hold: the control socket and the BPF objects.
// The caller must close the listener, and the Shield if it is not nil.
func acquireExclusiveResources(
	cfg *config.Config, sockets *fdstore.Sockets, log *slog.Logger,
) (opts wiring.Options, admin net.Listener, err error) {
	opts = wiring.Options{
		Config:   cfg,
		Log:      log,
		Warnings: health.NewWarnings(log),
		Panics:   health.NewPanics(log),
		Sockets:  sockets,
	}

	hostname, _ := os.Hostname()
	opts.Node = cmp.Or(hostname, "localhost")
	if cfg.Cluster != nil {
		opts.Node = cfg.Cluster.Name
	}

	// The control socket is opened first, because a second agent fails to open it and thus exits before changing
	// anything.
	admin, err = control.Listen(cfg.Socket)
	if err != nil {
		return opts, nil, err
	}

	opts.OffMarker, err = control.ReadMarker(filepath.Dir(cfg.StatePath))
	if err == nil {
		filter := filterOptions(cfg)
		filter.Log = log
		filter.HoldBudget = preaccept.HoldBudget(cfg.DNS.Lists)
		opts.Shield, err = datapath.OpenShield(filter, cfg.DryRun, opts.Warnings)
	}
	if err != nil {
		admin.Close()
		return opts, nil, err
	}
	return opts, admin, nil
}

// run constructs the components, restores the state that the previous agent saved, and starts the tasks. It returns
// when ctx is done or a reload requires a restart.
func (inst *instance) run(ctx context.Context, cfg *config.Config, conf *configFile, log *slog.Logger) (err error) {
	o, admin, err := acquireExclusiveResources(cfg, inst.sockets, log)
	if err != nil {
		return err
	}
	defer admin.Close()
	if o.Shield != nil {
		defer o.Shield.Close()
	}

	// Construct the components.
	panics := o.Panics
	o.Resolver, err = resolve.New(resolve.Options{
		Servers: cfg.DNS.Resolvers,
		OnPanic: func(v any, stack []byte) { panics.Record("DNS answer", v, stack) },
	})
	if err != nil {
		return err
	}
	o.Querier = o.Resolver
	o.Containers = containers.Start(ctx, containers.Options{
		Ports:         cfg.Ports,
		Interfaces:    cfg.Interfaces,
		OwnDomains:    cfg.OwnDomains,
		DiscoversLogs: cfg.Logs.AreDiscovered(),
	})
	defer o.Containers.Close()

	base, err := wiring.NewBase(o)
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
	defer waitForMaps()
	if err != nil {
		return err
	}

	return inst.runTasks(ctx, core, ops, admin, &o, conf)
}

// runTasks runs the goroutines of the constructed agent until it must stop or restart, and then saves its state.
func (inst *instance) runTasks(
	ctx context.Context, core *wiring.Core, ops *wiring.Ops, admin net.Listener, o *wiring.Options, conf *configFile,
) (err error) {
	cfg := o.Config
	log := o.Log
	watchdog := newWatchdog(os.Getenv, func() { sdNotify(log, "WATCHDOG=1") })
	maint := &maintenance{
		core:            core,
		ops:             ops,
		cfg:             cfg,
		configFile:      conf,
		shield:          o.Shield,
		log:             log,
		warnings:        o.Warnings,
		watchdogProbe:   watchdog.maintenanceProbe,
		restartRequests: make(chan *config.Config, 1),
	}

	// A panic in an operator feature restarts only that feature.
	all := core.Tasks(watchdog.pipelineProbe, ops.RespondToPeer)
	supervisor := health.NewSupervisor(o.Warnings, log)
	for _, t := range ops.Tasks(admin) {
		all = append(all, wiring.Task{Run: func(ctx context.Context) error {
			return supervisor.Run(ctx, t.Name, t.Run)
		}})
	}

	running, stop := context.WithCancel(ctx)
	var tasks sync.WaitGroup
	failed := make(chan error, len(all))
	for _, t := range all {
		tasks.Go(func() {
			if err := t.Run(running); err != nil && running.Err() == nil {
				failed <- err
			}
		})
	}
	tasks.Go(func() { maint.run(running, inst.sighup) })
	tasks.Go(func() { watchdog.run(running) })

	sdNotify(log, sdnotify.Ready)
	if conf != nil {
		conf.onStarted(o.Warnings, log)
	}
	blocks := core.Table.Count(time.Now()).Blocks
	log.Info("agent started", "node", o.Node, "version", control.Version(), "blocks", blocks, "dry_run", cfg.DryRun)
	inst.started = true

	select {
	case <-ctx.Done():
	case inst.nextConfig = <-maint.restartRequests:
	case err = <-failed:
	}

	if inst.nextConfig == nil {
		sdNotify(log, sdnotify.Stopping)
	}
	stop()
	tasks.Wait()
	select {
	case inst.nextConfig = <-maint.restartRequests: // a second reload arrived during shutdown
	default:
	}

	ops.Flush()
	err = errors.Join(err, core.Save())
	log.Info("agent stopped; blocks stay in force", "pins", cfg.Pins)
	return err
}
