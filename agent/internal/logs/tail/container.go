package tail

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
)

// ContainerOptions changes how a container's log is followed. Zero values mean the defaults.
type ContainerOptions struct {
	Root    string            // in front of the paths of Docker and podman; default: none
	File    FileOptions       // of the log, if it is a file
	Journal JournalOptions    // of the journal, if the container writes there
	Marks   map[string][]byte // committed marks by ID; those of other inputs may be among them
	Look    time.Duration     // between looks for the container; default 2 s
}

// Container follows the standard output of a container of Docker or podman, by the container's name. There may be no such
// container yet. If it is replaced by another one of that name, the old log is read to its end, and the new one from its start.
//
// Docker's own files say whether the log is a file (driver json-file) or in the journal (journald). Status has an error for other drivers.
//
// Docker removes the log with the container. What the agent has not read by then is lost.
type Container struct {
	name  string
	opts  ContainerOptions
	files *Glob

	mu      sync.Mutex
	docker  *dockerFiles
	journal *Journal // once the container writes there
	running bool     // Run is running
	found   []container
	err     error
}

// NewContainer returns the input for the container of that name.
func NewContainer(name string, opts ContainerOptions) *Container {
	opts.Look = positive(opts.Look, 2*time.Second)
	c := &Container{name: name, opts: opts, docker: newDockerFiles(opts.Root)}
	c.files = NewGlob("", GlobOptions{File: opts.File, Marks: opts.Marks, Scan: opts.Look, Log: opts.File.Log, id: c.ID(), list: c.logs, program: c.program})
	return c
}

// ID is "docker:" and the name.
func (c *Container) ID() string { return "docker:" + c.name }

// look finds the container. There may be two while it is being replaced.
func (c *Container) look() []container {
	all, err := c.docker.list()
	found := slices.DeleteFunc(all, func(o container) bool { return o.name != c.name })
	c.mu.Lock()
	defer c.mu.Unlock()
	c.found, c.err = found, err
	return found
}

// logs are the files to follow.
func (c *Container) logs() (paths []string) {
	for _, o := range c.look() {
		if o.log != "" {
			paths = append(paths, o.log)
		}
	}
	return paths
}

func (c *Container) program(path string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, o := range c.found {
		if o.log == path || path == "" {
			return o.program
		}
	}
	return c.name
}

// Check says what would keep Run from reading now; nil if nothing. The error may have a hint.
func (c *Container) Check() error {
	c.look()
	return c.problem()
}

// problem says why there is nothing to read.
func (c *Container) problem() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.found) == 0 {
		if c.err != nil {
			return c.err
		}
		return hint.New("`docker ps` has the names", "there is no container named %s", c.name)
	}
	for _, o := range c.found {
		if o.log != "" || o.driver == "journald" {
			return nil
		}
	}
	return unreadable(c.found[0])
}

func unreadable(c container) error {
	return hint.New("give it the driver json-file or journald, in docker-compose.yml with logging: {driver: json-file}, and make it anew",
		"the container %s logs with the driver %q, which others cannot read", c.name, c.driver)
}

// Status is that of the file and the journal together.
func (c *Container) Status() Status {
	s := c.files.Status()
	c.mu.Lock()
	j, running := c.journal, c.running
	c.mu.Unlock()
	if !running {
		return s
	}
	if j != nil {
		o := j.Status()
		s.Lines, s.Truncated, s.Suppressed, s.Untrusted = s.Lines+o.Lines, s.Truncated+o.Truncated, s.Suppressed+o.Suppressed, s.Untrusted+o.Untrusted
		s.LastLine = later(s.LastLine, o.LastLine)
		s.State, s.Detail, s.LastError, s.Missing = o.State, o.Detail, o.LastError, false
	}
	if err := c.problem(); err != nil {
		s.State, s.Detail, s.LastError = Waiting, "waiting for a container of that name that logs with json-file or journald", describe(err)
		s.Missing = true
	}
	return s
}

// Parts returns the status of each log.
func (c *Container) Parts() []Status {
	parts := c.files.Parts()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.journal != nil {
		parts = append(parts, c.journal.Status())
	}
	return parts
}

// Run implements Input. The batches are those of the logs, with Of set.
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
	if !c.forget(ctx, out) {
		return nil
	}
	all.Go(func() { _ = c.files.Run(ctx, nil, out) }) // its errors are about patterns
	tick := time.NewTicker(c.opts.Look)
	defer tick.Stop()
	for {
		if c.journal == nil && slices.ContainsFunc(c.look(), func(o container) bool { return o.driver == "journald" }) {
			all.Go(c.follow(ctx, out))
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

// follow makes the reader of the journal, and returns the function that runs it.
func (c *Container) follow(ctx context.Context, out chan<- Batch) func() {
	o := c.opts.Journal
	o.Name, o.Container, o.Stamp = "", c.name, c.opts.File.Stamp
	o.program = func() string { return c.program("") }
	j := NewJournal(nil, o)
	c.mu.Lock()
	c.journal = j
	c.mu.Unlock()
	return func() {
		lines := make(chan Batch)
		var run sync.WaitGroup
		defer run.Wait()
		run.Go(func() { _ = j.Run(ctx, c.opts.Marks[j.ID()], lines) })
		for {
			select {
			case <-ctx.Done():
				return
			case b := <-lines:
				b.Of = c.ID()
				send(ctx, out, b)
			}
		}
	}
}

// forget lets the consumer delete the marks of logs that were removed with their containers.
func (c *Container) forget(ctx context.Context, out chan<- Batch) bool {
	for id := range c.opts.Marks {
		if c.docker.gone(id) && !send(ctx, out, Batch{Input: id, Of: c.ID(), Read: time.Now()}) {
			return false
		}
	}
	return true
}
