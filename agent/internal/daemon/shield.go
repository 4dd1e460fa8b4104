package daemon

import (
	"context"
	"log/slog"
	"net"
	"os"
	"path/filepath"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/cluster"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/agent/internal/enforce/flood"
	"github.com/mxshield/mxshield/agent/internal/enforce/preaccept"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/fdstore"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/logs/inputs"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
	"github.com/mxshield/mxshield/bpf"
)

// shield is the wing that reads the log, blocks, and shares blocks. It works without the other one.
type shield struct {
	*pipeline.Pipeline
	listener net.Listener // of the control socket
	first    *preaccept.Checker
	floods   flood.PortGroups
	marks    map[string][]byte // how far each log was read
	past     *pipeline.Past
	learned  chan struct{} // closed when the old logs have been read
}

// newShield loads the program into the kernel, and makes what needs neither the state file nor the DNS.
func newShield(cfg *config.Config, log *slog.Logger) (*shield, error) {
	node, err := os.Hostname()
	if err != nil || node == "" {
		node = "localhost"
	}
	if cfg.Cluster != nil {
		node = cfg.Cluster.Name
	}
	s := &shield{learned: make(chan struct{})}
	// The socket comes first, because it keeps a second agent from changing anything.
	if s.listener, err = control.Listen(cfg.Socket); err != nil {
		return nil, err
	}
	off, err := control.ReadMarker(filepath.Dir(cfg.State))
	board := health.NewWarnings(log)
	var kernel *bpf.Shield
	if err == nil {
		kernel, err = datapath.OpenShield(cfg, preaccept.HoldBudget(cfg.DNS.Lists), log, board)
	}
	if err != nil {
		s.listener.Close()
		return nil, err
	}
	s.Pipeline = pipeline.New(cfg, node, kernel, off, log, board)
	return s, nil
}

// close ends what newShield and open have opened.
func (s *shield) close() {
	if s.Keeper.Store != nil {
		s.Keeper.Store.Close()
	}
	if s.Shield != nil {
		s.Shield.Close()
	}
	s.listener.Close()
}

// open reads the state file and makes the other parts.
func (s *shield) open(sockets *fdstore.Sockets) (err error) {
	if s.marks, err = s.OpenState(); err != nil {
		return err
	}
	if err := s.OpenCluster(sockets); err != nil {
		return err
	}
	if s.Resolver, err = resolve.New(resolve.Options{
		Servers: s.Config.DNS.Resolvers, Mishap: func(v any, stack []byte) { s.Mishaps.Record("DNS answer", v, stack) },
	}); err != nil {
		return err
	}
	s.OpenNeverBlock()
	s.Lists, s.Refusals = pipeline.NewDNSLists(s.Pipeline, s.Resolver), pipeline.NewRefusals(s.Pipeline, s.Resolver)
	s.Judges = s.NewJudge()
	s.first = s.NewFirstLook()
	s.floods = flood.New(flood.Options{
		Config: s.Config, Shield: s.Shield, Table: s.Table, Known: s.Known, Warnings: s.Alarms, Log: s.Log,
		Off: func() bool { return s.Power.Off() != nil }, Talks: s.Desk.Talks, Score: s.WithScores, News: s.News,
	})
	s.Parole = s.NewParole(s.floods.On)
	return nil
}

// restore goes on where an earlier agent stopped, and opens the logs.
func (s *shield) restore(ctx context.Context, sockets *fdstore.Sockets) {
	s.Waiting.Resume()
	s.Ports.ResumeMailboxes()
	s.Inputs = inputs.New(s.Config, sockets, s.Log, s.Alarms)
	s.past = pipeline.NewPast(s.Pipeline, s.marks)
	s.Inputs.Open(ctx, s.marks, s.past.Journal())
	s.NewParser()
	s.Never.Refresh(ctx, true)
}

// attach has the kernel drop packets from now on.
func (s *shield) attach() error {
	if err := s.Resync(false); err != nil {
		s.Alarms.Warn("kernel", "not every block is in the kernel", err)
	}
	return s.Power.Attach()
}

// run starts the parts. respond answers the queries of peers.
func (s *shield) run(t *tasks, respond cluster.Responder) {
	lines := make(chan tail.Batch, 4)
	for _, in := range s.Inputs.All {
		t.start(func(ctx context.Context) error { return in.Run(ctx, s.marks[in.ID()], lines) })
	}
	if s.Shield != nil {
		t.start(s.Ports.Run)
		t.run(func(ctx context.Context) { bpf.Watch(ctx, s.Log, s.Power.Follow) })
	}
	t.start(func(ctx context.Context) error { defer s.Resolver.Close(); return s.Lists.Run(ctx) })
	if s.Refusals != nil {
		t.run(s.Refusals.Run)
	}
	t.start(func(ctx context.Context) error { return s.Cluster.KeepMember(ctx, respond) })
	t.run(
		func(ctx context.Context) { s.past.Read(ctx); close(s.learned); s.ReadLines(ctx, lines) },
		s.Keeper.Run,
		s.Cluster.Beat,
		s.Cluster.JudgeWaiting,
		s.Names.Run,
		s.Waiting.Run,
		s.MXs.Run,
		s.first.Run,
		s.floods.Run,
		s.Parole.Run,
	)
}

// reports are what the parts add to the status.
func (s *shield) reports() []func(*control.Status, map[string]string) {
	return []func(*control.Status, map[string]string){
		s.Keeper.Status,
		s.Mishaps.Status,
		s.Ports.Status,
		s.Inputs.Status,
		s.Cluster.Status,
		s.Names.Status,
		s.Lists.Status,
		s.RefusalStatus,
		s.first.Status,
		s.floods.Status,
	}
}

// save writes the last changes to the state file.
func (s *shield) save() error {
	s.Names.Stop()
	s.Known.Hurry()
	return s.Keeper.Commit()
}
