package tail

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
)

// ContainerOptions configures a Container. Zero values select the defaults.
type ContainerOptions struct {
	Root         string            // prefix for the paths of Docker and podman; default: none
	File         FileOptions       // used if the container logs to a file
	Journal      JournalOptions    // used if the container logs to the journal
	Checkpoints  map[string][]byte // saved read positions by input ID; may include unrelated inputs
	PollInterval time.Duration     // interval between lookups of the container; default 2 s
}

// Container follows the standard output of a Docker or podman container, identified by name. The container need not
// exist yet. If it is replaced by another one with the same name, the old log is read to its end and the new one from
// its start.
//
// Docker's state files show whether the log is a file (json-file driver) or in the journal (journald driver). Status
// reports an error for other drivers.
//
// Docker deletes the log together with the container. Lines that have not been read by then are lost.
type Container struct {
	name  string
	opts  ContainerOptions
	files *Glob

	mu                 sync.Mutex
	store              *containerStore
	journal            *Journal // nil until the container is found to log to the journal
	running            bool     // true while Run is executing
	matchingContainers []container
	err                error
}

// NewContainer returns an input for the named container.
func NewContainer(name string, opts ContainerOptions) *Container {
	opts.PollInterval = positiveOr(opts.PollInterval, 2*time.Second)
	c := &Container{name: name, opts: opts, store: newContainerStore(opts.Root)}
	c.files = NewGlob("", GlobOptions{
		File:           opts.File,
		Checkpoints:    opts.Checkpoints,
		ScanInterval:   opts.PollInterval,
		Log:            opts.File.Log,
		id:             c.ID(),
		listFiles:      c.logFiles,
		programForFile: c.programFor,
	})
	return c
}

// ID returns "docker:" followed by the container name.
func (c *Container) ID() string { return "docker:" + c.name }

// lookup returns the containers with the configured name. There can be two while one replaces the other.
func (c *Container) lookup() []container {
	all, err := c.store.list()
	found := slices.DeleteFunc(all, func(o container) bool { return o.name != c.name })
	c.mu.Lock()
	defer c.mu.Unlock()
	c.matchingContainers = found
	c.err = err
	return found
}

// logFiles returns the paths of the container's log files.
func (c *Container) logFiles() (paths []string) {
	for _, o := range c.lookup() {
		if o.logPath != "" {
			paths = append(paths, o.logPath)
		}
	}
	return paths
}

func (c *Container) programFor(path string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, o := range c.matchingContainers {
		if o.logPath == path || path == "" {
			return o.program
		}
	}
	return c.name
}

// Check returns the error that would currently prevent Run from reading, or nil. The error may carry a hint.
func (c *Container) Check() error {
	c.lookup()
	return c.lookupError()
}

// lookupError returns why the last lookup found no readable log, or nil if it found one.
func (c *Container) lookupError() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.matchingContainers) == 0 {
		if c.err != nil {
			return c.err
		}
		return hint.New("run `docker ps` to list the container names", "no container named %s", c.name)
	}
	for _, o := range c.matchingContainers {
		if o.logPath != "" || o.driver == "journald" {
			return nil
		}
	}
	return unsupportedDriverError(c.matchingContainers[0])
}

func unsupportedDriverError(c container) error {
	return hint.New("recreate the container with the json-file or journald logging driver; in docker-compose.yml, set logging: {driver: json-file}",
		"container %s uses the unsupported logging driver %q", c.name, c.driver)
}

// Status returns the combined status of the container's log files and journal.
func (c *Container) Status() Status {
	s := c.files.Status()
	c.mu.Lock()
	j := c.journal
	running := c.running
	c.mu.Unlock()
	if !running {
		return s
	}
	if j != nil {
		o := j.Status()
		s.Lines = s.Lines + o.Lines
		s.Truncated = s.Truncated + o.Truncated
		s.Suppressed = s.Suppressed + o.Suppressed
		s.Untrusted = s.Untrusted + o.Untrusted
		s.LastLineAt = laterTime(s.LastLineAt, o.LastLineAt)
		s.State = o.State
		s.Detail = o.Detail
		s.LastError = o.LastError
		s.Missing = false
	}
	if err := c.lookupError(); err != nil {
		s.State, s.LastError, s.Missing = Waiting, hint.Text(err), true
		s.Detail = "waiting for a container with this name and the json-file or journald logging driver"
	}
	return s
}

// Parts returns the status of each of the container's logs.
func (c *Container) Parts() []Status {
	parts := c.files.Parts()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.journal != nil {
		parts = append(parts, c.journal.Status())
	}
	return parts
}

// Run implements Input. It forwards the batches of the container's logs to out, with Batch.Parent set to the
// container's input ID.
func (c *Container) Run(ctx context.Context, _ []byte, out chan<- Batch) error {
	ctx, stop := context.WithCancel(ctx)
	var all sync.WaitGroup
	defer all.Wait()
	defer stop()
	c.mu.Lock()
	c.running = true
	c.mu.Unlock()
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.running = false
	}()
	if !c.dropStaleCheckpoints(ctx, out) {
		return nil
	}
	all.Go(func() { _ = c.files.Run(ctx, nil, out) }) // Glob.Run fails only for an invalid pattern, and no pattern is used here
	for {
		if c.journal == nil && slices.ContainsFunc(c.lookup(), func(o container) bool { return o.driver == "journald" }) {
			all.Go(c.startJournal(ctx, out))
		}
		select {
		case <-ctx.Done():
			return nil
		case <-task.NextTick(c.opts.PollInterval):
		}
	}
}

// startJournal creates the journal input for the container and returns a function that runs it.
func (c *Container) startJournal(ctx context.Context, out chan<- Batch) func() {
	o := c.opts.Journal
	o.Name = ""
	o.Container = c.name
	o.ParseTimestamp = c.opts.File.ParseTimestamp
	o.program = func() string { return c.programFor("") }
	j := NewJournal(nil, o)
	c.mu.Lock()
	c.journal = j
	c.mu.Unlock()
	return func() {
		lines := make(chan Batch)
		var run sync.WaitGroup
		defer run.Wait()
		run.Go(func() { _ = j.Run(ctx, c.opts.Checkpoints[j.ID()], lines) })
		for {
			select {
			case <-ctx.Done():
				return
			case b := <-lines:
				b.Parent = c.ID()
				send(ctx, out, b)
			}
		}
	}
}

// dropStaleCheckpoints sends batches that make the consumer delete the checkpoints of removed containers. It returns
// false when ctx is done.
func (c *Container) dropStaleCheckpoints(ctx context.Context, out chan<- Batch) bool {
	for id := range c.opts.Checkpoints {
		if c.store.isRemoved(id) && !send(ctx, out, Batch{Input: id, Parent: c.ID(), ReadTime: time.Now()}) {
			return false
		}
	}
	return true
}
