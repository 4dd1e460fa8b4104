// Package agenttest constructs agents for tests, with the same wiring as the daemon. By default an Agent has no BPF
// program, no sockets and no running tasks, so a test decides when lines are processed and the state is saved.
package agenttest

import (
	"context"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/daemon/wiring"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/health/healthtest"
	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// An Agent gives a test access to the components and to the options that they were constructed with.
type Agent struct {
	wiring.Options
	*wiring.Core
	*wiring.Ops

	options []Option // applied again by Restart
}

// An Option changes the config or the dependencies before the components are constructed.
type Option func(*wiring.Options)

// Config returns an Option that calls edit with the config.
func Config(edit func(*config.Config)) Option { return func(o *wiring.Options) { edit(o.Config) } }

// Resolver returns an Option that sends all DNS queries to r.
func Resolver(r *resolve.Resolver) Option { return func(o *wiring.Options) { o.Resolver = r } }

// AllowPanics is an Option for a test that causes panics on purpose. Otherwise, a recovered panic fails the test.
func AllowPanics(o *wiring.Options) {
	o.Log = slog.New(slog.DiscardHandler)
	o.Panics = health.NewPanics(o.Log)
}

// New returns an agent named "test" with an empty state file and an empty log in a temporary directory. It has no
// DNS-based allowlist entries, and its resolver cannot reach any server.
func New(t testing.TB, options ...Option) *Agent {
	t.Helper()
	return Open(t, nil, options...)
}

// Open is like New, with state as the content of the state file.
func Open(t testing.TB, state []byte, options ...Option) *Agent {
	t.Helper()
	a := OpenBeforeBackfill(t, state, options...)
	a.Pipeline.MarkPastLogsRead()
	return a
}

// OpenBeforeBackfill is like Open, but a new agent still waits for the old lines of its logs.
func OpenBeforeBackfill(t testing.TB, state []byte, options ...Option) *Agent {
	t.Helper()
	dir := t.TempDir()
	log := healthtest.Logger(t)
	cfg := config.Default()
	cfg.DNSAllows = nil
	cfg.StatePath = filepath.Join(dir, "state.db")
	cfg.Socket = filepath.Join(dir, "sock")
	cfg.Logs.Inputs = []config.Log{{File: filepath.Join(dir, "mail.log")}}
	must(t, os.WriteFile(cfg.Logs.Inputs[0].File, nil, 0o600))

	opts := wiring.Options{
		Config:   cfg,
		Node:     "test",
		Log:      log,
		Warnings: health.NewWarnings(log),
		Panics:   health.NewPanics(log),
	}
	for _, apply := range options {
		apply(&opts)
	}

	if state != nil {
		must(t, os.WriteFile(opts.Config.StatePath, state, 0o600))
	}

	// Unless an option has supplied a resolver, all queries fail.
	var err error
	if opts.Resolver == nil {
		unreachable := netip.MustParseAddrPort("127.0.0.1:1")
		opts.Resolver, err = resolve.New(resolve.Options{Servers: []netip.AddrPort{unreachable}})
		must(t, err)
		t.Cleanup(opts.Resolver.Close)
	}
	if opts.Querier == nil {
		opts.Querier = opts.Resolver
	}

	a := &Agent{Options: opts, options: options}
	base, err := wiring.NewBase(opts)
	must(t, err)
	t.Cleanup(func() { base.State.Close() })
	a.Core, a.Ops, err = wiring.NewWithOps(t.Context(), base)
	must(t, err)
	a.Driver.Resume()
	return a
}

// Commit writes all changes to the state file.
func (a *Agent) Commit(t testing.TB) {
	t.Helper()
	must(t, a.State.Commit())
}

// Restart returns a new agent with a copy of the current state file, as after SIGKILL. It applies the original agent's
// options and then the additional ones.
func (a *Agent) Restart(t testing.TB, more ...Option) *Agent {
	t.Helper()
	state, err := os.ReadFile(a.Config.StatePath)
	must(t, err)
	return Open(t, state, slices.Concat(a.options, more)...)
}

// Drops reports whether the blocklist drops packets from the address addr.
func (a *Agent) Drops(addr string) bool {
	return a.Table.Decide(block.SourceOf(netip.MustParseAddr(addr), 128), time.Now()).Drop
}

// RunLookups starts the tasks that query the DNS and refresh the allowlist. They run until the test ends or stop is
// called.
func (a *Agent) RunLookups(t testing.TB) (stop func()) {
	lookUpPTRs := func(ctx context.Context) { a.PTRLookups.Run(ctx, a.Driver.Submit) }
	queryDNSBLs := func(ctx context.Context) { _ = a.DNSLists.Run(ctx, a.Driver.Submit) }
	refreshAllowlist := func(ctx context.Context) {
		for {
			select {
			case <-a.RulesChanged:
				a.RefreshExemptions(ctx, wiring.KeepMyNetworks)
			case <-ctx.Done():
				return
			}
		}
	}
	return Go(t, a.DNSAllowlist.Run, lookUpPTRs, queryDNSBLs, refreshAllowlist)
}

// Go runs tasks until the test ends or stop is called. stop waits for them.
func Go(t testing.TB, tasks ...func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var all sync.WaitGroup
	for _, run := range tasks {
		all.Go(func() { run(ctx) })
	}

	stop = sync.OnceFunc(func() {
		cancel()
		all.Wait()
	})
	t.Cleanup(stop)
	return stop
}

// must fails the test if a setup step has returned an error.
func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Eventually waits until ok reports true, and fails the test after a minute. what describes the condition.
func Eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !ok(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}
