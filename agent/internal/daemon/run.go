package daemon

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/mdlayher/sdnotify"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/lib/fdstore"
	"github.com/mxshield/mxshield/agent/internal/ops/dispatch"
	"github.com/mxshield/mxshield/agent/internal/ops/export"
)

// serve runs the agent until ctx ends. If a reloaded config needs it, the agent starts again with that config. If it cannot, it
// starts with the config before.
func serve(ctx context.Context, cfg *config.Config, conf *confFile, log *slog.Logger) error {
	hup := make(chan os.Signal, 1)
	signal.Notify(hup, syscall.SIGHUP) // this must come first, because until then a SIGHUP ends the process
	defer signal.Stop(hup)
	sockets := fdstore.Receive(log, export.Addresses(cfg)...) // before a child process could inherit them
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

// live makes the two wings of the agent, restores what an earlier one stored, and starts them. It runs until ctx ends or a reload needs another start.
func (l *life) live(ctx context.Context, cfg *config.Config, conf *confFile, log *slog.Logger) (err error) {
	s, err := newShield(cfg, log)
	if err != nil {
		return err
	}
	defer s.close()
	office := dispatch.Join(s.Pipeline) // it gets its part of the state file
	if err := s.open(l.sockets); err != nil {
		return err
	}
	d, err := newDesk(s, office, l.sockets)
	if err != nil {
		return err
	}
	house := newHouse(office, conf, s.first, s.MXs)
	watchdog := newWatchdog(os.Getenv, func() { sdNotify(log, "WATCHDOG=1") })
	s.Alive, house.alive = watchdog.lines, watchdog.house
	s.restore(ctx, l.sockets)
	d.restore()
	if err := s.attach(); err != nil {
		return err
	}

	t := newTasks(ctx)
	s.run(t, d.operator.RespondToPeer)
	d.run(t)
	t.run(func(ctx context.Context) { house.run(ctx, l.hup) }, watchdog.run)
	sdNotify(log, sdnotify.Ready)
	if conf != nil {
		conf.works(s.Alarms, log)
	}
	log.Info("running", "node", s.Node, "version", control.Version(), "blocks", s.Table.Count(time.Now()).Blocks, "dry_run", cfg.DryRun)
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
	d.hurry()
	err = errors.Join(err, s.save())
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
