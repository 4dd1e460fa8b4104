// Package docker lists the containers of Docker and podman, and follows their logs. It reads their state files and
// never uses the Docker socket.
package docker

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/logs/journal"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
)

// Options configures an Input. Zero values select the defaults.
type Options struct {
	Root         string            // prefix for the paths of Docker and podman; default: none
	File         tail.FileOptions  // used if the container logs to a file
	Journal      journal.Options   // used if the container logs to the journal
	Checkpoints  map[string][]byte // saved read positions by input ID; may include unrelated inputs
	PollInterval time.Duration     // interval between lookups of the container; default 2 s
}

// Input follows the standard output of a Docker or podman container, identified by name. The container need not
// exist yet. If it is replaced by another one with the same name, the old log is read to its end and the new one from
// its start.
//
// Docker's state files show whether the log is a file (json-file driver) or in the journal (journald driver). Status
// reports an error for other drivers.
//
// Docker deletes the log together with the container. Lines that have not been read by then are lost.
type Input struct {
	name  string
	opts  Options
	store *containerStore

	// Both readers are needed, because the container may be recreated with another logging driver.
	files   *tail.Glob                    // follows the log files that the lookups find
	journal atomic.Pointer[journal.Input] // nil until the container is found to log to the journal
	running atomic.Bool                   // true while Run is executing

	// These fields hold the result of the last lookup.
	mu                 sync.Mutex
	matchingContainers []Container
	listErr            error // describes the containers that could not be read
}

// New returns an input for the named container.
func New(name string, opts Options) *Input {
	opts.PollInterval = cmp.Or(opts.PollInterval, 2*time.Second)
	c := &Input{name: name, opts: opts, store: newContainerStore(opts.Root)}
	c.files = tail.NewGlob("", tail.GlobOptions{
		File:           opts.File,
		Checkpoints:    opts.Checkpoints,
		ScanInterval:   opts.PollInterval,
		ID:             c.ID(),
		ListFiles:      c.logFiles,
		ProgramForFile: c.programFor,
	})
	return c
}

// ID returns "docker:" followed by the container name.
func (c *Input) ID() string { return "docker:" + c.name }

// refreshLookup looks up the containers with the configured name, saves the result in c, and returns them. There can be
// two while one replaces the other.
func (c *Input) refreshLookup() []Container {
	all, err := c.store.list()
	found := slices.DeleteFunc(all, func(other Container) bool { return other.Name != c.name })

	c.mu.Lock()
	defer c.mu.Unlock()
	c.matchingContainers = found
	c.listErr = err
	return found
}

// logFiles returns the paths of the container's log files.
func (c *Input) logFiles() []string {
	paths, _ := c.Logs()
	return paths
}

// anyLogPath makes programFor accept any container with the configured name.
const anyLogPath = ""

// programFor returns the program of the container that logs to path, according to the last lookup. If there is no such
// container, it returns the configured name.
func (c *Input) programFor(path string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, container := range c.matchingContainers {
		if container.logPath == path || path == anyLogPath {
			return container.program
		}
	}
	return c.name
}

// Program returns the program that the container runs. It is the syslog tag for the lines that have none.
func (c *Input) Program() string {
	c.refreshLookup()
	return c.programFor(anyLogPath)
}

// FileOptions returns the options with which the container's log files are read.
func (c *Input) FileOptions() tail.FileOptions { return c.opts.File }

// Logs returns the files and the journals that hold the container's output.
func (c *Input) Logs() (files []string, journals []*journal.Input) {
	for _, container := range c.refreshLookup() {
		switch {
		case container.logPath != "":
			files = append(files, container.logPath)
		case container.driver == journaldDriver:
			journals = append(journals, c.newJournal(func() string { return container.program }))
		}
	}
	return files, journals
}

// newJournal returns an input for the container's records in the journal.
func (c *Input) newJournal(program func() string) *journal.Input {
	opts := c.opts.Journal
	opts.Name = "" // the input's ID must name the container
	opts.Container = c.name
	opts.ParseTimestamp = c.opts.File.ParseTimestamp
	opts.Program = program
	return journal.New(nil, opts)
}

// Check returns the error that would currently prevent Run from reading, or nil. The error may carry a hint.
func (c *Input) Check() error {
	c.refreshLookup()
	return c.lookupError()
}

// lookupError returns why the last lookup found no readable log, or nil if it found one.
func (c *Input) lookupError() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.matchingContainers) == 0 {
		notFound := hint.New("run `docker ps` to list the container names; if Docker's data directory was moved, "+
			"see `mxshieldctl manual containers`", "no container named %s", c.name)
		return cmp.Or(c.listErr, notFound)
	}

	for _, container := range c.matchingContainers {
		if container.CheckDriver() == nil {
			return nil
		}
	}
	return c.matchingContainers[0].CheckDriver()
}

// CheckDriver returns an error if the container has a logging driver whose output cannot be read.
func (c *Container) CheckDriver() error {
	if c.logPath != "" || c.driver == journaldDriver {
		return nil
	}
	return hint.New("recreate the container with the json-file or journald logging driver; "+
		"in docker-compose.yml, set logging: {driver: json-file}",
		"container %s uses the unsupported logging driver %q", c.Name, c.driver)
}

// Status returns the combined status of the container's log files and journal.
func (c *Input) Status() stream.Status {
	s := c.files.Status()
	if !c.running.Load() {
		return s
	}

	// A container that logs to the journal has no files, so the journal's state applies.
	if j := c.journal.Load(); j != nil {
		part := j.Status()
		s.Merge(part)
		s.State = part.State
		s.Detail = part.Detail
		s.LastError = part.LastError
		s.Missing = false
	}

	if err := c.lookupError(); err != nil {
		s.State = stream.Waiting
		s.LastError = hint.Text(err)
		s.Missing = true
		s.Detail = "waiting for a container with this name and the json-file or journald logging driver"
	}
	return s
}

// Parts returns the status of each of the container's logs.
func (c *Input) Parts() []stream.Status {
	parts := c.files.Parts()
	if j := c.journal.Load(); j != nil {
		parts = append(parts, j.Status())
	}
	return parts
}

// Run implements stream.Input. It forwards the batches of the container's logs to out, with Batch.Parent set to the
// container's input ID.
func (c *Input) Run(ctx context.Context, _ []byte, out chan<- stream.Batch) error {
	ctx, stop := context.WithCancel(ctx)
	var readers sync.WaitGroup
	defer readers.Wait()
	defer stop()

	c.running.Store(true)
	defer c.running.Store(false)

	// Make the consumer delete the checkpoints of containers that were removed while the agent was down.
	for id := range c.opts.Checkpoints {
		if c.store.isRemoved(id) && !stream.SendDeletion(ctx, out, id, c.ID()) {
			return nil
		}
	}

	// Glob.Run fails only for an invalid pattern, and no pattern is used here.
	readers.Go(func() { _ = c.files.Run(ctx, nil, out) })

	// Start following the journal as soon as the container is found to log there.
	usesJournal := func(container Container) bool { return container.driver == journaldDriver }
	for {
		if c.journal.Load() == nil && slices.ContainsFunc(c.refreshLookup(), usesJournal) {
			j := c.newJournal(func() string { return c.programFor(anyLogPath) })
			c.journal.Store(j)
			readers.Go(func() { c.runJournal(ctx, j, out) })
		}
		select {
		case <-ctx.Done():
			return nil
		case <-task.NextTick(c.opts.PollInterval):
		}
	}
}

// runJournal runs the container's journal input until ctx is done, and forwards its batches to out.
func (c *Input) runJournal(ctx context.Context, j *journal.Input, out chan<- stream.Batch) {
	batches := make(chan stream.Batch)
	go func() {
		defer close(batches)
		_ = j.Run(ctx, c.opts.Checkpoints[j.ID()], batches) // fails only without a container or unit
	}()

	for b := range batches {
		b.Parent = c.ID()
		if ctx.Err() == nil { // after a batch has been dropped, no later checkpoint may be delivered
			stream.Send(ctx, out, b)
		}
	}
}
