package daemon

import (
	"context"
	"errors"
	"log/slog"
	"net"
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
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/agent/internal/enforce/preaccept"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/fdstore"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

// Serve runs an agent with cfg until ctx ends. It has no config file, so it cannot reload.
func Serve(ctx context.Context, cfg *config.Config, log *slog.Logger) error {
	return serve(ctx, cfg, nil, log)
}

// serve runs the agent until ctx ends. If a reloaded config needs it, the agent starts again with that config. If it cannot, it
// starts with the config before.
func serve(ctx context.Context, cfg *config.Config, conf *confFile, log *slog.Logger) error {
	hup := make(chan os.Signal, 1)
	signal.Notify(hup, syscall.SIGHUP) // this must come first, because until then a SIGHUP ends the process
	defer signal.Stop(hup)
	sockets := fdstore.Receive(log, operations.addresses(cfg)...) // before a child process could inherit them
	var before *config.Config
	for {
		l := life{hup: hup, sockets: sockets}
		err := l.live(ctx, cfg, conf, log)
		switch {
		case ctx.Err() != nil:
			return err
		case err == nil && l.next != nil:
			before, cfg = cfg, l.next
		case err != nil && !l.ran && before != nil:
			conf.refuse(err)
			before, cfg = nil, before
		default:
			return err
		}
	}
}

// life is the time from one start of the agent to the next.
type life struct {
	hup     <-chan os.Signal
	sockets *fdstore.Sockets
	ran     bool           // the start succeeded
	next    *config.Config // the config for the next start; nil: the agent stops
}

// openProcess acquires what only one agent can have: the control socket and the BPF objects. The caller must close the
// listener, and the Shield if it is not nil.
func openProcess(cfg *config.Config, sockets *fdstore.Sockets, log *slog.Logger) (o wiring.Options, admin net.Listener, err error) {
	o = wiring.Options{Config: cfg, Log: log, Warnings: health.NewWarnings(log), Panics: health.NewPanics(log), Sockets: sockets}
	if o.Node, err = os.Hostname(); err != nil || o.Node == "" {
		o.Node = "localhost"
	}
	if cfg.Cluster != nil {
		o.Node = cfg.Cluster.Name
	}
	// The socket comes first, because it keeps a second agent from changing anything.
	if admin, err = control.Listen(cfg.Socket); err != nil {
		return o, nil, err
	}
	if o.Off, err = control.ReadMarker(filepath.Dir(cfg.State)); err == nil {
		o.Shield, err = datapath.OpenShield(cfg, preaccept.HoldBudget(cfg.DNS.Lists), log, o.Warnings)
	}
	if err != nil {
		admin.Close()
		return o, nil, err
	}
	return o, admin, nil
}

// live constructs the components, restores what the previous agent saved, and starts the tasks. It runs until ctx ends
// or a reload needs another start.
func (l *life) live(ctx context.Context, cfg *config.Config, conf *confFile, log *slog.Logger) (err error) {
	o, admin, err := openProcess(cfg, l.sockets, log)
	if err != nil {
		return err
	}
	defer admin.Close()
	if o.Shield != nil {
		defer o.Shield.Close()
	}
	panics := o.Panics
	o.Resolver, err = resolve.New(resolve.Options{
		Servers: cfg.DNS.Resolvers, Mishap: func(v any, stack []byte) { panics.Record("DNS answer", v, stack) },
	})
	if err != nil {
		return err
	}
	o.Querier = o.Resolver
	core, err := wiring.NewCore(ctx, o)
	if err != nil {
		return err
	}
	defer core.State.Close()
	ops, err := operations.open(core)
	if err != nil {
		return err
	}
	core.Resume(ctx)
	ops.Resume()
	if err := core.Attach(); err != nil {
		return err
	}

	watchdog := newWatchdog(os.Getenv, func() { sdNotify(log, "WATCHDOG=1") })
	house := &maintenance{
		core: core, ops: ops, cfg: cfg, conf: conf, shield: o.Shield, log: log, alarms: o.Warnings,
		alive: watchdog.house, restart: make(chan *config.Config, 1),
	}
	t := newTasks(ctx)
	for _, task := range core.Tasks(watchdog.lines) {
		t.start(task.Run)
	}
	supervisor := health.NewSupervisor(o.Warnings, log)
	for _, task := range ops.Tasks(admin) {
		t.start(func(ctx context.Context) error { return supervisor.Run(ctx, task.Name, task.Run) })
	}
	t.run(func(ctx context.Context) { house.run(ctx, l.hup) }, watchdog.run)
	sdNotify(log, sdnotify.Ready)
	if conf != nil {
		conf.works(o.Warnings, log)
	}
	log.Info("running", "node", o.Node, "version", control.Version(), "blocks", core.Table.Count(time.Now()).Blocks, "dry_run", cfg.DryRun)
	l.ran = true
	select {
	case <-ctx.Done():
	case l.next = <-house.restart:
	case err = <-t.failed:
	}
	if l.next == nil {
		sdNotify(log, sdnotify.Stopping)
	}
	t.end()
	select {
	case l.next = <-house.restart: // there was a second reload
	default:
	}
	ops.Flush()
	err = errors.Join(err, core.Save())
	log.Info("stopped; what is blocked stays blocked", "pins", cfg.Pins)
	return err
}

// tasks are the goroutines of the agent.
type tasks struct {
	ctx    context.Context
	stop   context.CancelFunc
	all    sync.WaitGroup
	failed chan error // the first error ends the agent
}

func newTasks(ctx context.Context) *tasks {
	t := &tasks{failed: make(chan error, 1)}
	t.ctx, t.stop = context.WithCancel(ctx)
	return t
}

// start runs a part that may fail, until the agent ends.
func (t *tasks) start(f func(context.Context) error) {
	t.all.Go(func() {
		if err := f(t.ctx); err != nil && t.ctx.Err() == nil {
			select {
			case t.failed <- err:
			default: // the agent ends already
			}
		}
	})
}

func (t *tasks) run(parts ...func(context.Context)) {
	for _, f := range parts {
		t.start(func(ctx context.Context) error { f(ctx); return nil })
	}
}

// end ends all, and waits for that.
func (t *tasks) end() { t.stop(); t.all.Wait() }
